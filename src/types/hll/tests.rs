use super::*;
use proptest::prelude::*;

const SPARSE_MAX_BYTES: usize = 3000;

fn sketch_with_elements(elements: impl IntoIterator<Item = u64>, sparse_max_bytes: usize) -> Vec<u8> {
    let mut value = create();
    for element in elements {
        add(&mut value, element.to_string().as_bytes(), sparse_max_bytes).expect("valid");
    }
    invalidate_cache(&mut value);
    value
}

fn registers(value: &[u8]) -> Registers {
    let mut union = Union::default();
    union.add(value).expect("valid");
    union.registers()
}

/// Compares length, MurmurHash and estimate with redis-server 7.0.15, after PFADD of the numbers below each limit.
#[test]
fn bytes_match_redis() {
    for (limit, length, hash, estimate) in GOLDEN {
        let value = sketch_with_elements(0..limit, SPARSE_MAX_BYTES);
        assert_eq!((value.len(), murmur_hash_64a(&value, 0), count(&value)), (length, hash, Ok(estimate)), "{limit}");
    }
}

const GOLDEN: [(u64, usize, u64, u64); 7] = [
    (0, 18, 0xeed3_22a9_c880_4f09, 0),
    (1, 21, 0x5518_2a1f_495a_242c, 1),
    (100, 287, 0xaed3_05d9_6724_e641, 100),
    (1000, 1923, 0x3e98_d553_3343_4e1e, 1001),
    (1600, 2926, 0x7ff6_bbd7_b62b_8969, 1611),
    (2500, 12_304, 0x5bbc_ff04_de14_24ff, 2517),
    (30_000, 12_304, 0x71ac_b562_b51f_aaf1, 29_850),
];

#[test]
fn an_empty_sketch_counts_zero() {
    let value = create();
    assert_eq!(value, b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\0\x7f\xff");
    assert_eq!((validate(&value), cached_count(&value), count(&value)), (Ok(Encoding::Sparse), Some(0), Ok(0)));
    assert_eq!(decode(&value).as_deref(), Ok("Z:16384"));
}

#[test]
fn invalid_values_are_rejected() {
    let dense = |length: usize| [b"HYLL\0".as_slice(), &vec![0; length - 5]].concat();
    for value in [
        b"".to_vec(),
        b"HYLL".to_vec(),
        b"HYLX\x01\0\0\0\0\0\0\0\0\0\0\0\x7f\xff".to_vec(),
        dense(12_303),
        dense(12_305),
    ] {
        assert_eq!(validate(&value), Err(Error::NotHyperLogLog));
    }
    assert_eq!(validate(&dense(12_304)), Ok(Encoding::Dense));
    let mut two = create();
    two[4] = 2;
    assert_eq!(validate(&two), Err(Error::NotHyperLogLog));
}

#[test]
fn impossible_dense_register_values_are_handled() {
    let mut value = sketch_with_elements([], 0);
    convert_to_dense(&mut value).expect("valid");
    value[HEADER_BYTES..].fill(0xff);
    assert_eq!(count(&value), Ok(1 << 63));
}

#[test]
fn the_cached_count_is_stored_and_invalidated() {
    let mut value = sketch_with_elements(0..100, SPARSE_MAX_BYTES);
    assert_eq!(cached_count(&value), None);
    let estimate = count(&value).expect("valid");
    set_cached_count(&mut value, estimate);
    assert_eq!(cached_count(&value), Some(estimate));
    assert_eq!(convert_to_dense(&mut value), Ok(true));
    assert_eq!(
        (convert_to_dense(&mut value), cached_count(&value), count(&value)),
        (Ok(false), Some(estimate), Ok(estimate))
    );
    invalidate_cache(&mut value);
    assert_eq!(cached_count(&value), None);
}

#[test]
fn the_estimate_is_accurate() {
    for limit in [10, 1000, 100_000] {
        let estimate = count(&sketch_with_elements(0..limit, SPARSE_MAX_BYTES)).expect("valid");
        assert!(estimate.abs_diff(limit) * 50 <= limit, "{estimate} of {limit}");
    }
}

#[test]
fn a_sparse_value_has_at_most_two_bytes_per_register() {
    let mut longest = [&create()[..HEADER_BYTES], &[0x40, 0].repeat(REGISTERS)].concat();
    assert_eq!(count(&longest), Ok(0));
    longest.push(0);
    assert_eq!(validate(&longest), Err(Error::Corrupted));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn sparse_and_dense_agree(elements in prop::collection::vec(0u64..5000, 0..600), limit in 20usize..1200) {
        let mut model = [0u8; REGISTERS];
        let (mut mixed, mut dense) = (create(), create());
        convert_to_dense(&mut dense).expect("valid");
        for element in elements {
            let text = element.to_string();
            let hit = RegisterUpdate::of(text.as_bytes());
            let changes = model[hit.index] < hit.pattern;
            model[hit.index] = model[hit.index].max(hit.pattern);
            prop_assert_eq!(hit.would_change_dense(&dense), changes);
            prop_assert_eq!(add(&mut mixed, text.as_bytes(), limit), Ok(changes));
            prop_assert_eq!(hit.apply_to_dense(&mut dense), changes);
            prop_assert!(mixed.len() <= limit || validate(&mixed) == Ok(Encoding::Dense));
        }
        prop_assert_eq!(registers(&mixed), model);
        prop_assert_eq!(registers(&dense), model);
        prop_assert_eq!(count(&mixed), count(&dense));
        convert_to_dense(&mut mixed).expect("valid");
        prop_assert_eq!(&mixed[HEADER_BYTES..], &dense[HEADER_BYTES..]);
    }

    /// A merge, whose searches resume from the previous register, produces the same bytes as updating each register
    /// with a search from the start.
    #[test]
    fn a_merge_equals_updating_each_register(
        a in prop::collection::vec(any::<u64>(), 0..700),
        b in prop::collection::vec(any::<u64>(), 0..700),
        limit in prop_oneof![Just(3000usize), 20usize..1500],
    ) {
        let (mut a, b) = (sketch_with_elements(a, 3000), sketch_with_elements(b, 3000));
        let mut union = Union::default();
        union.add(&a).expect("valid");
        union.add(&b).expect("valid");
        let mut model = a.clone();
        for (index, pattern) in union.registers().iter().copied().enumerate().filter(|(_, pattern)| *pattern > 0) {
            match validate(&model).expect("valid") {
                Encoding::Dense => dense::raise(&mut model[HEADER_BYTES..], RegisterUpdate { index, pattern }),
                Encoding::Sparse => sparse::raise(&mut model, RegisterUpdate { index, pattern }, limit, &mut sparse::SearchHint::default()).expect("valid"),
            };
        }
        union.write_to(&mut a, limit).expect("valid");
        prop_assert_eq!(&a, &model);
        prop_assert_eq!(count(&a), Ok(union.count()));
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(tail in prop::collection::vec(any::<u8>(), 0..300), elements: Vec<u64>, limit in 0usize..600) {
        let mut value = [&create()[..HEADER_BYTES], &tail].concat();
        let _ = (count(&value), decode(&value), Union::default().add(&value));
        for element in elements {
            let text = element.to_string();
            let _ = add(&mut value, text.as_bytes(), limit);
        }
        let _ = convert_to_dense(&mut value);
    }
}

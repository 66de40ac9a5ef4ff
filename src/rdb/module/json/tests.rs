use super::*;
use crate::rdb::{self, Access, LargeWriter, Piece, RecordFormat, Records, SplitMode, module};
use crate::types::json::tests::{Model, parse, text_of};
use crate::types::rng::Rng;
use crate::types::{Encodings, Object};

/// DUMP payloads that Redis 8.8 wrote, with their contents.
const FROM_REDIS: [(&str, &str); 2] = [
    (
        "078145e25238df912c040528a36161890121f94000fb7fe1ccf385ebc8a01bffffffffffffffff63c3a90af6f5f46162a061\
         6380000e004ff962c57975eb9c",
        r#"{"a":[1,-2,2.0,1e308,18446744073709551615,"é\n",null,true,false],"b":{},"c":[]}"#,
    ),
    (
        "078145e25238df912c0405404d8ad848420102d84841ffd84d422c01d84e4470110100d84f48000efad5feffffffd84748ff\
         ffffffffffffffd85444003eaf5cda00010000428047d85544ffff7f4bd856489a9999999999b93f000e00ca07d722018d0d9f",
        "[[1,2],[-1],[300],[70000],[-5000000000],[18446744073709551615],[1.5,299.75],[65536.0],[16777215.0],[0.1]]",
    ),
];

fn unhex(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

fn into_document(value: Value) -> Document {
    match value {
        Value::Packed(Kind::Json, bytes) => Json::Packed(&bytes).into(),
        Value::Object(object) => Document::of(&object).unwrap().clone(),
        other => panic!("{other:?}"),
    }
}

fn decode(value: &[u8]) -> Result<String, Reason> {
    let text = |value| text_of(into_document(value).root());
    let whole = rdb::decode_value(module::TYPE, value, 1 << 20, &Encodings::default()).map(text);
    assert_eq!(rdb::pieces::tests::decode_in_pieces(module::TYPE, value, 7).map(text).ok(), whole.clone().ok());
    whole
}

fn encode(version: u16, items: impl FnOnce(&mut ItemWriter<'_>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    let out = &mut ItemWriter(&mut bytes);
    out.id(ID.with_version(version));
    items(out);
    out.end();
    bytes
}

/// Returns one value in each version, with its text.
fn samples() -> Vec<(Vec<u8>, &'static str)> {
    const TEXT_SAMPLE: &str = r#"{"a":[-1,1.5,"x",true,null]}"#;
    let string = |out: &mut ItemWriter<'_>, text: &str| out.string(text.as_bytes(), Compression::None);
    let nodes = encode(NODES, |out| {
        [0x20, 1, 0x80].into_iter().for_each(|number| out.unsigned(number));
        string(out, "a");
        [0x40, 5, 0x08, u64::MAX, 0x04].into_iter().for_each(|number| out.unsigned(number));
        out.double(1.5);
        out.unsigned(0x02);
        string(out, "x");
        out.unsigned(0x10);
        string(out, "1");
        out.unsigned(0x01);
    });
    let indexed = encode(TEXT_AND_INDEX, |out| {
        string(out, TEXT_SAMPLE);
        out.unsigned(0);
    });
    let text = encode(TEXT, |out| string(out, TEXT_SAMPLE));
    let cbor = FROM_REDIS.map(|(hex, text)| (rdb::checked_content(&unhex(hex)).unwrap()[1..].to_vec(), text));
    [nodes, indexed, text].map(|value| (value, TEXT_SAMPLE)).into_iter().chain(cbor).collect()
}

#[test]
fn every_version_is_read() {
    for (value, text) in samples() {
        assert_eq!(decode(&value).as_deref(), Ok(text));
    }
    assert_eq!(decode(&encode(5, |_| ())), Err(Reason::ModuleVersion(ID.with_version(5))));
}

#[test]
fn nesting_is_limited_in_every_version() {
    let nested = |depth: usize| {
        let text = format!("{}{}", "[".repeat(depth), "]".repeat(depth));
        let cbor = [vec![0x81; depth - 1], vec![0x80]].concat();
        let nodes = (1..=depth).flat_map(|level| [0x40, u64::from(level < depth)]);
        [
            encode(NODES, |out| nodes.for_each(|number| out.unsigned(number))),
            encode(TEXT, |out| out.string(text.as_bytes(), Compression::None)),
            encode(CBOR, |out| out.string(&cbor, Compression::None)),
        ]
        .map(|value| decode(&value).map(|text| text.len()))
    };
    assert_eq!(nested(MAX_STORED_DEPTH), [Ok(2 * MAX_STORED_DEPTH); 3]);
    assert_eq!(nested(100_000), [Err(Reason::ModuleLimit(ID)); 3]);
}

/// Returns the output of each step of the writer.
fn write_in_steps(document: &Document, pieces: SplitMode) -> Vec<Vec<u8>> {
    let format = RecordFormat { pieces, ..RecordFormat::PLAIN };
    let mut writer = LargeWriter::new(b"key", &Object::Json(document.clone()), None, Access::Unknown, format);
    let mut steps = vec![Vec::new()];
    while writer.step(steps.last_mut().unwrap(), 5000) != Piece::Last {
        steps.push(Vec::new());
    }
    steps
}

fn read_records(bytes: &[u8]) -> Result<Object, Reason> {
    let (encodings, mut records) = (Encodings::default(), Records::new(bytes, u64::MAX));
    let mut object = Object::Json(into_document(records.next().ok_or(DAMAGED)??.decode(u64::MAX, &encodings)?));
    records.try_for_each(|record| rdb::append(&mut object, &record?, u64::MAX, &encodings))?;
    Ok(object)
}

#[test]
fn a_large_document_is_written_in_bounded_steps() {
    let documents = (0..12).map(|seed| parse(&Model::random(&mut Rng::new(seed), 30_000).text()));
    let large: Vec<_> = documents.filter(is_large).collect();
    assert!(large.len() >= 6);
    for (document, pieces) in large.iter().flat_map(|it| [(it, SplitMode::Whole), (it, SplitMode::Parts)]) {
        let steps = write_in_steps(document, pieces);
        assert!(steps.len() > 1 && steps.iter().all(|step| step.len() < 512 << 10));
        let object = read_records(&steps.concat()).unwrap();
        assert!(Document::of(&object).unwrap().root().to_text() == document.root().to_text(), "{pieces:?}");
    }
}

#[test]
fn fuzz_damaged_values_are_refused_or_valid() {
    let rounds = std::env::var("BASALT_FUZZ_ITERATIONS").ok().and_then(|text| text.parse().ok()).unwrap_or(20_000);
    let (samples, rng) = (samples(), &mut Rng::new(3));
    let mut damage = |bytes: &[u8], from: usize, to: usize| {
        let mut bytes = bytes.to_vec();
        (0..=rng.below(3)).for_each(|_| bytes[from + rng.below(to - from)] = rng.next_u64() as u8);
        bytes
    };
    let valid = (0..rounds).filter_map(|round| {
        let value = &samples[round % samples.len()].0;
        decode(&damage(value, 8, value.len())).ok()
    });
    let valid = valid.inspect(|text| assert_eq!(text_of(parse(text).root()), *text)).count();
    assert!(valid > 0 && valid < rounds / 2, "{valid} were valid");

    // Parts that are missing, repeated, or damaged in their counts and depths.
    let text = format!(r#"{{"a":[[{0}0],{{"s":"{0}"}}],"b":1}}"#, "12345,".repeat(1500));
    let parts = write_in_steps(&parse(&text), SplitMode::Parts);
    for round in 0..rounds / 100 {
        let mut parts = parts.clone();
        let (number, other) = (1 + round % (parts.len() - 1), 1 + round / 7 % (parts.len() - 1));
        parts[number] =
            if round % 2 == 0 { damage(&parts[number], 15, 20.min(parts[number].len())) } else { parts[other].clone() };
        if let Ok(object) = read_records(&parts.concat()) {
            let text = text_of(Document::of(&object).unwrap().root());
            assert!(text_of(parse(&text).root()) == text);
        }
    }
}

//! Damaged input: messages that no node would send, and `group.routes`.

use std::collections::BTreeMap;

use super::cluster::Cluster;
use super::number_from_environment;
use super::transfers::STAGES;
use crate::cluster::groups::directory::Directory;
use crate::cluster::groups::{Message, Operation};
use crate::config::Config;
use crate::group::simulator::{Dice, Persistence, damage_line};

/// Returns the lines of two joins, three transfers and a hand-over, by their kind.
pub(super) fn samples() -> Vec<Vec<String>> {
    let mut cluster = Cluster::apart(1, 3, Persistence::Always, None);
    cluster.env.network.tapped = Some(Vec::new());
    cluster.unite(3);
    cluster.move_until(STAGES[6]);
    (0..2).for_each(|host| _ = cluster.submit_at((0, host), Operation::FailOver));
    cluster.run_for(200);
    let mut kinds = BTreeMap::<_, Vec<_>>::new();
    for line in cluster.env.network.tapped.iter().flatten() {
        kinds.entry(line.split(' ').nth(2)).or_default().push(line.clone());
    }
    assert_eq!(kinds.len(), 8);
    kinds.into_values().collect()
}

#[test]
fn a_message_survives_its_encoding_but_not_the_loss_of_a_word() {
    for line in samples().concat() {
        assert_eq!(Message::decode(&line).expect("a message").encode(), line);
        let filled_in = |(end, _)| Some(Message::decode(&line[..end])?.encode().split_off(end));
        let defaults: Vec<String> = line.trim_end().match_indices(' ').filter_map(filled_in).collect();
        // The messages of earlier releases end before the inventory, or before the cursors.
        let expected: &[&str] = match line.split(' ').nth(2) {
            Some("heartbeat") => &[" earlier 0 0 \n", " 0 \n"],
            Some("get") => &[" 0 \n"],
            Some("part") => &[" 0 0 \n"],
            _ => &[],
        };
        assert_eq!(defaults, expected, "{line}");
    }
}

#[test]
fn no_message_makes_a_node_panic() {
    let (samples, mut dice, config, mut decoded) = (samples(), Dice::new(1), Config::default(), 0);
    for round in 0..number_from_environment("BASALT_FUZZ_ITERATIONS").unwrap_or(3500).div_ceil(500) {
        let mut cluster = Cluster::of_three(1, None);
        cluster.move_until(STAGES[round as usize % STAGES.len()]);
        for _ in 0..500 {
            let (lines, place) = (&samples[dice.below(samples.len())], (dice.below(3), dice.below(3)));
            let line = damage_line(&lines[dice.below(lines.len())], &mut dice);
            let Some(message) = Message::decode(&line) else { continue };
            let mut member = cluster.worlds[place.0].member(place.1).expect("a running host");
            let machine = &mut cluster.nodes.get_mut(&place).expect("a running node").machine;
            machine.on_message(message);
            machine.offer_documents(&Default::default(), b"scripts", Vec::new);
            machine.step(member.group(), machine.now_ms + dice.pick(&[0, 5, 300]));
            machine.status();
            machine.topology(&config, &machine.node_table(&config, &[]));
            decoded += 1;
        }
    }
    assert!(decoded > 0);
}

#[test]
fn the_routes_survive_an_editor_and_damage_costs_only_its_lines() {
    let text = Cluster::of_three(1, None).nodes[&(0, 0)].machine.directory_text();
    let read = |bytes: &[u8]| Directory::decode(&String::from_utf8_lossy(bytes), 0).encode();
    assert_eq!(read(format!("\u{feff}{}\r\n", text.replace('\n', "\r\n")).as_bytes()), text);
    for (at, byte) in text.bytes().enumerate() {
        let (head, tail) = (&text.as_bytes()[..at], &text.as_bytes()[at + 1..]);
        for damaged in [[head, &[byte ^ 1 << (at % 8)], tail].concat(), [head, tail].concat(), head.to_vec()] {
            let rest = read(&damaged);
            assert!(rest.lines().skip(1).all(|line| text.contains(line)), "byte {at}");
            let is_in_one_summary = head.contains(&b'\n') && byte != b'\n' && damaged != head;
            assert!(!is_in_one_summary || rest.lines().count() >= text.lines().count() - 1, "byte {at}");
        }
    }
}

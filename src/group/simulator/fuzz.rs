//! Members get messages that decode, but that no member would send. They also get arbitrary states of the data plane,
//! settings, commands and restarts. They may then do anything except panic.

use super::disk::Persistence;
use super::world::World;
use super::{Dice, number_from_environment};
use crate::group::wire::MAX_NUMBER;
use crate::group::{Change, Group, Message};

/// Returns a message's line with a few numbers changed.
pub(crate) fn damage_line(line: &str, dice: &mut Dice) -> String {
    let mut words: Vec<String> = line.split_ascii_whitespace().map(str::to_owned).collect();
    for _ in 0..dice.between(1, 3) {
        let mut place = || dice.between(0, words.len() as u64 - 1) as usize;
        let (at, other) = (place(), place());
        let Ok(number) = words[at].parse::<u64>() else { continue };
        let copied = words[other].parse().unwrap_or(2);
        words[at] = dice.pick(&[0, number + 1, number + 2, number.saturating_sub(1), copied, MAX_NUMBER]).to_string();
        // Shorten a list as well as its count.
        if words[at] == "0" && dice.percent(50) {
            words.drain(at + 1..words.len().min(at + 1 + number.min(5) as usize));
        }
    }
    words.join(" ")
}

/// Returns the members' states during a formation, a change of the members and a failover. Each comes with the messages
/// that were sent to it next.
pub(super) fn samples() -> Vec<(Group, Vec<Message>)> {
    let mut world = World::new(1, 3, Persistence::Nothing);
    (0..3).for_each(|host| world.start(host));
    let mut samples = Vec::new();
    for round in 0..40 {
        match round {
            12 => {
                let change = Change::Add { address: super::address(3).into() };
                world.command(0, "ADD", |machine| machine.request_change(change)).expect("a formed group");
                world.start_listing_members(3);
            }
            26 => world.kill(world.primary().expect("a primary")),
            _ => {}
        }
        let before: Vec<_> = world.running().into_iter().map(|host| (host, world.machine(host).clone())).collect();
        world.env.tapped = Some(Vec::new());
        world.run_for(30);
        for (host, machine) in before {
            let sent = world.env.tapped.iter().flatten().filter(|(to, _)| *to == host);
            samples.push((machine, sent.map(|(_, message)| message.clone()).collect()));
        }
    }
    samples
}

/// Gives `machine` an input that is not a message. `other` is any member at any time.
fn disturb(machine: &mut Group, other: &Group, dice: &mut Dice) {
    match dice.between(0, 7) {
        0 => machine.data = other.data.clone(),
        1 => machine.data.duty = Some(machine.orders.duty.clone()),
        2 => machine.settings.syncs_always = dice.percent(50),
        3 => machine.settings.is_async = dice.percent(50),
        4 => _ = machine.recover(true),
        5 => _ = machine.fail_over(None, None),
        6 => _ = machine.request_change(Change::Remove { address: other.address.clone() }),
        _ => *machine = Group::new(machine.settings.clone(), other.saved.clone(), dice.next(), machine.now_ms),
    }
}

#[test]
fn no_input_makes_a_member_panic() {
    let (samples, mut dice) = (samples(), Dice::new(1));
    let mut damaged = 0;
    for _ in 0..number_from_environment("BASALT_FUZZ_ITERATIONS").unwrap_or(1000) {
        let (machine, messages) = &samples[dice.between(0, samples.len() as u64 - 1) as usize];
        let mut machine = machine.clone();
        for message in messages {
            if dice.percent(20) {
                let (other, _) = &samples[dice.between(0, samples.len() as u64 - 1) as usize];
                disturb(&mut machine, other, &mut dice);
            }
            let changed =
                if dice.percent(50) { Message::decode(&damage_line(&message.encode(), &mut dice)) } else { None };
            damaged += u64::from(changed.is_some());
            machine.on_message(changed.unwrap_or_else(|| message.clone()), machine.now_ms);
            machine.step(machine.data.clone(), machine.now_ms + dice.pick(&[0, 5, 300]));
            machine.take_messages();
            if machine.take_save().is_some() {
                machine.on_saved(if dice.percent(95) { Ok(()) } else { Err("no space".into()) });
            }
        }
        machine.status();
    }
    assert!(damaged > 0);
}

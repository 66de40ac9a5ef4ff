//! The append-only file, and the stream of commands that it shares with replication.

use super::input::{Folder, chunks, fixtures, join, parts, tagged};
use super::requests::{encode, large_request, padded};
use super::store::{START_MS, Store, TABLE};
use super::{Entry, Seeds, commands};
use crate::cluster::migration::{Inherited, is_note};
use crate::control::replication::replica::apply::Applier;
use crate::control::replication::replica::stream::Stream;
use crate::persistence::Annotation;
use crate::persistence::annotations::position_annotation;
use crate::persistence::check::commands::scan;
use crate::persistence::check::source::Source;
use crate::persistence::checksums::{Checksum, part_head, piece_len};
use crate::persistence::manifest::Manifest;
use crate::persistence::verify::{self, Scope};
use crate::slots::SlotMap;

/// The size of chunks, then commands. An even size reads them as a file, and an odd one as a primary's stream.
pub(super) const COMMANDS: Entry = Entry { name: "commands", run: run_commands, seeds: command_streams };
/// The base and two increments as parts. The lines `#SUM` and `#PART:` are completed.
pub(super) const FOLDER: Entry = Entry { name: "folder", run: run_folder, seeds: folders };
pub(super) const MANIFEST: Entry = Entry { name: "manifest", run: run_manifest, seeds: manifests };

fn run_commands(input: &[u8]) -> Option<()> {
    let (&size, bytes) = input.split_first()?;
    let bytes = padded(bytes);
    let is_file = size & 1 == 0;
    let new_stream = || {
        let mut stream = Stream::new(0, 0);
        stream.set_databases(16);
        if is_file {
            stream.skip_annotations();
        }
        stream
    };
    if is_file {
        let scan = scan(&mut Source::of_bytes(&bytes, 64), 0, (size == 2).then_some(START_MS / 1000));
        assert!(scan.valid_bytes.max(piece_len(&bytes)) <= bytes.len());
    }
    divide_among_shards(new_stream(), &bytes, size);

    let mut stream = new_stream();
    let mut store = Store::new(0);
    let mut inherited = Inherited::default();
    let mut passed_on = Vec::new();
    for chunk in chunks(&bytes, size) {
        stream.feed(chunk);
        while let Some(unit) = stream.unit().ok()? {
            // The target for commands explores their handlers, which would distract from the stream here.
            unit.commands().filter(|(args, _)| args.is(0, "set")).for_each(|(args, _)| _ = store.run(&args));
            unit.commands().filter(|(args, _)| is_note(args)).for_each(|(args, _)| inherited.take_note(&args));
            stream.consume();
        }
        stream.drain(|bytes| passed_on.extend_from_slice(bytes));
    }
    assert!(is_file || passed_on == bytes[..stream.offset() as usize], "a replica would pass on other bytes");
    assert!(!is_file || stream.pending_file_bytes() <= bytes.len() as u64);
    store.check_values();
    Some(())
}

fn divide_among_shards(mut stream: Stream, bytes: &[u8], size: u8) {
    let mut applier = Applier::new(TABLE.clone(), SlotMap::even(3));
    applier.conditions.limits_memory = size & 2 != 0;
    applier.precutter(&stream).cut(bytes.to_vec().into());
    for chunk in chunks(bytes, size) {
        stream.feed(chunk);
        if applier.take(&mut stream).is_err() {
            return;
        }
    }
}

fn position(offset: u64) -> Vec<u8> {
    position_annotation(&"a".repeat(40), offset, 0)
}

fn command_streams() -> Seeds {
    let block = encode("SELECT 1;MULTI;SET a 1;SELECT 0;MSET b 2 c 3;EXEC;PING;DEL a b");
    let mut annotated = part_head(&position(7), None);
    Annotation::Time { unix_s: START_MS / 1000 }.write(&mut annotated);
    annotated.extend(&block);
    Annotation::Closed.write(&mut annotated);
    let mut seeds = vec![
        tagged(2, annotated),
        tagged(5, block),
        tagged(9, encode("REPLCONF GETACK *;PING marker;MULTI;DISCARD;CLUSTER SYNCSLOTS CONF ASM-TASK x;FLUSHALL")),
        tagged(9, encode("PING 'importing-slots:1-5 9';PING removing-slots:1-5;PING removed-slots:2-3")),
        tagged(9, encode("CLUSTER SYNCSLOTS ESTABLISH NAME a SLOTSRANGE 1 5")),
        tagged(9, encode("CLUSTER SYNCSLOTS CONF ASM-TASK a:b:c:import:none:1-5")),
        tagged(251, [encode("MULTI"), large_request(), encode("EXEC")].concat()),
        tagged(250, [large_request(), position(1)].concat()),
    ];
    let lines = commands::lines(1).flatten().filter(|line| !line.starts_with("select"));
    seeds.extend(lines.map(|line| tagged(255, encode(&line))));
    seeds.extend(fixtures(".aof").iter().map(|file| tagged(0, &file[..file.len().min(1000)])));
    seeds
}

fn run_folder(input: &[u8]) -> Option<()> {
    let folder = Folder::new();
    let mut manifest = String::new();
    let mut previous_sum = 0;
    for (part, (name, kind)) in parts(input).zip([("b.rdb", "1 type b"), ("1.aof", "1 type i"), ("2.aof", "2 type i")])
    {
        let mut file = Vec::new();
        for line in part.split_inclusive(|byte| *byte == b'\n') {
            file.extend(match line {
                b"#SUM\r\n" => Checksum::of(&file).next_line(),
                b"#PART:\r\n" => format!("#PART:{previous_sum:016x}\r\n").into(),
                _ => line.to_vec(),
            });
        }
        previous_sum = Checksum::of(&file).value();
        folder.write(name, &file);
        manifest += &format!("file {name} seq {kind}\n");
    }
    let path = folder.write("manifest", manifest.as_bytes());
    if let Ok(proven) = verify::append_only(&path, Scope::Proofs) {
        _ = verify::unproven_end(&path, &proven);
    }
    verify::append_only(&path, Scope::Everything).ok().map(drop)
}

fn folders() -> Seeds {
    let base = b"REDIS0010\xfa\x07repl-id\x28aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa\xfa\x0brepl-offset\x017\xff\0\0\0\0\0\0\0\0";
    let write = encode("SET a 1");
    let head = |line: &[u8]| [line, &position(7), b"#SUM\r\n"].concat();
    let first = head(b"#PART\r\n");
    let second = [head(b"#PART:\r\n"), write.clone()].concat();
    let open = [&first[..], &write, b"#SUM\r\n"].concat();
    vec![
        join([&base[..], &first, &second]),
        join([&base[..], &open]),
        join([base.into(), [open, vec![0; 600]].concat()]),
    ]
}

fn run_manifest(input: &[u8]) -> Option<()> {
    let manifest = Manifest::parse(input).ok()?;
    assert_eq!(Manifest::parse(manifest.text().as_bytes()).ok(), Some(manifest));
    Some(())
}

fn manifests() -> Seeds {
    let quoted = "# note\nfile \"a b\\x01\" seq 1 type h\nfile c seq 2 type i startoffset 0\n";
    [fixtures(".manifest"), vec![quoted.into()]].concat()
}

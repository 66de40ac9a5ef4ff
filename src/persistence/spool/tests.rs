//! Tests spools with a working, a stalled and a full disk.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use super::*;

fn queue(open: impl FnMut() -> io::Result<File> + Send + 'static) -> SpoolQueue {
    SpoolQueue::new(Spool::start_with(Arc::new(Signal::new().unwrap()), open).unwrap())
}

fn temporary_file() -> io::Result<File> {
    create(&std::env::temp_dir(), 0)
}

fn poll_until(queue: &mut SpoolQueue, mut is_done: impl FnMut(&mut SpoolQueue) -> bool) -> Result<(), String> {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !is_done(queue) {
        assert!(Instant::now() < deadline, "the spool hangs");
        std::thread::sleep(Duration::from_micros(100));
        queue.poll()?;
    }
    Ok(())
}

#[test]
fn a_queue_returns_its_bytes_in_order_while_more_are_pushed() {
    let bytes: Vec<u8> = (0..251).collect::<Vec<u8>>().repeat(40_000);
    let (mut queue, mut chunks, mut popped) = (queue(temporary_file), bytes.chunks(700_001), Vec::new());
    let step = |queue: &mut SpoolQueue| {
        popped.extend_from_slice(&queue.pop().unwrap_or_default());
        chunks.next().into_iter().for_each(|chunk| queue.push(chunk));
        queue.is_empty()
    };
    poll_until(&mut queue, step).unwrap();
    assert!(popped == bytes);
}

#[test]
fn a_stalled_disk_fills_the_queue_and_blocks_no_call() {
    let (resume, stall) = mpsc::channel();
    let mut queue = queue(move || stall.recv().map_err(io::Error::other).and_then(|()| temporary_file()));
    queue.push(&vec![7; MAX_UNWRITTEN_BYTES - 1]);
    assert!(!queue.is_full());
    queue.push(&[7]);
    assert_eq!((queue.poll(), queue.pop()), (Ok(()), None));
    assert!(queue.is_full() && !queue.is_written());
    resume.send(()).unwrap();
    poll_until(&mut queue, |queue| queue.is_written()).unwrap();
    assert!(!queue.is_full());
}

#[test]
fn a_full_disk_fails_the_write_and_every_later_read() {
    let mut queue = queue(|| OpenOptions::new().read(true).write(true).open("/dev/full"));
    queue.push(b"bytes");
    let error = poll_until(&mut queue, |queue| queue.is_written()).unwrap_err();
    assert!(error.starts_with("No space left on device") && error.ends_with("Make room on that disk"), "{error}");
    assert_eq!(poll_until(&mut queue, |queue| queue.pop().is_some()), Err(error));
}

#[test]
fn a_spool_leaves_no_name_and_reuses_no_file() {
    let folder = std::env::temp_dir().join(format!("basalt-spool-{}", std::process::id()));
    fs::create_dir_all(&folder).unwrap();
    let name = |attempt| folder.join(format!("temp-7.{}.{attempt}.rdb", std::process::id()));
    (0..MAX_FILE_NAME_ATTEMPTS).for_each(|attempt| fs::write(name(attempt), "").unwrap());
    assert_eq!(create(&folder, 7).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
    fs::remove_file(name(3)).unwrap();
    let _file = create(&folder, 7).unwrap();
    assert!(!name(3).exists());
    fs::remove_dir_all(&folder).unwrap();
}

#[test]
fn written_and_read_pages_leave_the_page_cache() {
    use crate::base::sys;
    const LEN: usize = 8 * page_cache::WINDOW_BYTES as usize;
    let file = temporary_file().unwrap();
    let cached_bytes = || {
        let mapped = sys::MappedFile::new(&file).unwrap();
        let start = mapped.bytes().as_ptr().addr();
        sys::resident_bytes_in(start..start + LEN, &mut Vec::new()).unwrap()
    };
    let mut spool = SpoolFile::new(file.try_clone());
    for _ in 0..64 {
        assert_eq!(spool.run::<()>(Job::Append(vec![1; LEN / 64].into())), Completion::Appended(Ok(LEN / 64)));
    }
    let after_writing = cached_bytes();
    for offset in (0..LEN as u64).step_by(LEN / 64) {
        assert!(matches!(spool.run(Job::Read { reader: (), offset, len: LEN / 64 }), Completion::Read((), Ok(_))));
    }
    let after_reading = cached_bytes();
    // A file system in memory can drop nothing.
    file.sync_data().unwrap();
    sys::drop_cached_pages(&file, 0..LEN as u64);
    assert!(after_writing.max(after_reading) <= cached_bytes() + LEN / 2, "{after_writing}, {after_reading}");
}

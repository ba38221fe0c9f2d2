use std::io::Write;
use std::sync::mpsc::{Receiver, Sender, channel};

use serde_json::{Value, json};

use super::*;

/// An output that hangs until its gate is dropped.
#[derive(Debug)]
struct Output(Receiver<()>, Sender<Vec<u8>>);

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let _ = self.0.recv();
        self.1.send(bytes.to_vec()).map_err(std::io::Error::other)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

fn start() -> (Audit, Sender<()>, Receiver<Vec<u8>>) {
    let ((gate, closed), (written, batches)) = (channel(), channel());
    let audit = Audit::new(ids::MemberId(0xab));
    audit.configure(vec![Box::new(Output(closed, written))], false, None).unwrap();
    (audit, gate, batches)
}

async fn records(audit: &Audit, batches: &Receiver<Vec<u8>>) -> Vec<Value> {
    while !audit.shared.is_written() {
        audit.flush().await;
    }
    let text = String::from_utf8(batches.try_iter().flatten().collect()).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[tokio::test]
async fn any_key_gives_one_line_of_valid_json() {
    let (audit, _, batches) = start();
    let long = "é".repeat(600);
    let key_range = Some((&b"a\n\"b"[..], &b"\xff\0"[..]));
    audit.write(&Record { key_range, user: Some(&long), ..Record::new("Put", Verdict::Ok) });
    let mut record = records(&audit, &batches).await.remove(0);
    assert!(gotext::parse_time(record["ts"].take().as_str().unwrap()).is_some());
    let expected = json!({"ts": null, "seq": 1, "member": "ab", "method": "Put", "result": "ok", "user": "é".repeat(512),
        "user_truncated": true, "key": "a\n\"b", "range_end_hex": "ff00"});
    assert_eq!(record, expected);
}

#[test]
fn numbers_and_addresses_have_their_usual_form() {
    for remote in ["10.0.200.7:80", "[::1]:2379"] {
        let (took, mut line) = (Some(Duration::from_micros(15)), Vec::new());
        let record = Record {
            remote: remote.parse().ok(),
            took,
            revision: 9,
            ..Record::new("a\\b", Verdict::Ok)
        };
        record.encode(&mut line, ("2030-01-02T03:04:05", 60), 7, "ab");
        let expected = json!({"ts": "2030-01-02T03:04:05.000060Z", "seq": 7, "member": "ab", "method": "a\\b", "result": "ok",
            "remote": remote, "revision": 9, "time_spent": "15us"});
        assert_eq!(serde_json::from_slice::<Value>(&line).unwrap(), expected);
    }
}

#[tokio::test]
async fn hung_output_blocks_no_request_and_its_drops_are_counted() {
    const COUNT: u64 = 20_000;
    let (audit, gate, batches) = start();
    let record =
        Record { key_range: Some((&[b'k'; 1000], b"")), ..Record::new("Put", Verdict::Ok) };
    (0..COUNT).for_each(|_| audit.write(&record));
    drop(gate);
    let written = records(&audit, &batches).await.len() as u64;
    assert!(written < COUNT);
    assert_eq!(audit.counts(), (COUNT, COUNT - written));
    audit.write(&record);
    assert_eq!(records(&audit, &batches).await[0]["seq"], COUNT + 1);

    drop(batches);
    audit.write(&record);
    records(&audit, &channel().1).await;
    assert_eq!(audit.counts().1, COUNT - written + 1, "a failed write is a drop");
}

#[tokio::test]
async fn new_outputs_get_the_records_although_the_old_one_hangs() {
    let (audit, _gate, _batches) = start();
    audit.write(&Record::new("Stuck", Verdict::Ok));
    while !audit.shared.lock().lines.is_empty() {
        tokio::task::yield_now().await;
    }
    audit.write(&Record::new("Queued", Verdict::Ok));
    audit.shared.lock().writing_since = Instant::now().checked_sub(2 * HUNG_AFTER);
    let (written, batches) = channel();
    audit.configure(vec![Box::new(Output(channel().1, written))], false, None).unwrap();
    assert_eq!(records(&audit, &batches).await[0]["method"], "Queued");
}

#[tokio::test]
async fn change_of_the_settings_ends_the_old_output_and_begins_the_new_one() {
    let (audit, _, old) = start();
    let (written, new) = channel();
    let change = |method| Record::new(method, Verdict::Ok);
    audit.write(&change("Put\u{9b}"));
    let outputs: AuditOutputs = vec![Box::new(Output(channel().1, written))];
    audit.configure(outputs, false, Some(&change("Moved"))).unwrap();
    audit.configure(Vec::new(), false, Some(&change("Off"))).unwrap();
    for (batches, expected) in [(old, ["Put\u{9b}", "Moved"]), (new, ["Moved", "Off"])] {
        let records = records(&audit, &batches).await;
        assert_eq!(records.iter().map(|record| &record["method"]).collect::<Vec<_>>(), expected);
    }
    assert_eq!(audit.counts(), (4, 0));
}

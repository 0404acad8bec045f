//! HTTP/1 charges all buffered data to the memory budget, and buffers nothing for an idle client.

use super::*;
use crate::budget::{BudgetShare, Owner};
use crate::codec::http1::limits::BODY_BYTES_MAX;

/// Sends the texts in turn and returns the connection and output charges after each. `others` bytes
/// of the 1 MiB share are already in use.
fn charges(others: usize, texts: &[String]) -> Vec<(usize, usize)> {
    let mut world = World::new(1, SimConfig::default());
    let (server, client) = (world.add_machine(), world.add_machine());
    let address = world.address(server, 2379);
    let here = address.clone();
    let share = BudgetShare::new(1 << 20);
    share.recharge(Owner::Calls, 0, others);
    let charged = share.clone();
    world.start(server, move |io: &Io| {
        let http_server = server_of(io, Port::Client, FakeStatus::default(), policy());
        let listener = io.listen(&here, &ListenOptions::default()).expect("the port is free");
        io.spawn("server", async move {
            serve_one(http_server, listener, charged).await;
        });
    });
    let next: Rc<RefCell<Option<Bytes>>> = Rc::default();
    let given = next.clone();
    world.start(client, move |io: &Io| {
        let io = io.clone();
        io.clone().spawn("client", async move {
            let stream = io.connect(&address).await.expect("the server listens");
            loop {
                let text = given.borrow_mut().take();
                if let Some(text) = text {
                    let _ = stream.write(vec![text]).await;
                }
                io.sleep(Duration::from_millis(100)).await;
            }
        });
    });
    let charge = |text: &String| {
        *next.borrow_mut() = Some(Bytes::from(text.clone()));
        world.run_for(Duration::from_secs(1));
        let usage = share.usage();
        (usage[Owner::Connections as usize], usage[Owner::Output as usize])
    };
    texts.iter().map(charge).collect()
}

fn post(field_bytes: usize) -> String {
    let field = "x".repeat(field_bytes);
    format!("POST /x HTTP/1.1\r\nHost: h\r\nX: {field}\r\nContent-Length: {BODY_BYTES_MAX}\r\n\r\n")
}

/// A partial request is charged, and nothing stays allocated after the response. Otherwise many
/// idle or stalled clients could exhaust the process's memory.
#[test]
fn a_request_is_charged_and_released() {
    const FIELD: usize = 60_000;
    let (head, rest) = (post(FIELD), "b".repeat(BODY_BYTES_MAX - 1));
    let (begin, end) = head.split_at(FIELD / 2);
    let texts = [begin, end, &rest, "b"].map(str::to_owned);
    let charged = charges(0, &texts);
    assert!((FIELD / 2..2 * FIELD).contains(&charged[0].0), "{charged:?}");
    for (bytes, _) in &charged[1..3] {
        assert!((FIELD..FIELD + 1000).contains(bytes), "{charged:?}");
    }
    assert_eq!(charged[3], (0, 0));
}

/// With the budget exhausted, a partial request is buffered only if it is as small as a probe.
#[test]
fn partial_requests_are_dropped_when_memory_is_exhausted() {
    let get = "GET /version HTTP/1.1\r\nHost: h\r\n\r\n";
    assert_eq!(charges(1 << 20, &[format!("{get}GET /livez")]), [(10, 0)]);
    let begun = format!("{get}GET /version HTTP/1.1\r\nX: {}", "x".repeat(9000));
    assert_eq!(charges(1 << 20, &[get.to_owned(), begun.clone()]), [(0, 0); 2]);
    assert!(charges(0, &[begun])[0].0 > 0);
}

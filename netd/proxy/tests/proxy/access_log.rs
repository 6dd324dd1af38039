//! The access log.

use skep_proto::wire;

use crate::fixture::{Fixture, Wire, echo, listen, soon};

async fn read(
    it: &mut Fixture,
    from: u64,
    host: &str,
    tail: Option<u32>,
) -> Option<wire::AccessLogPage> {
    let query = wire::AccessLogQuery {
        from,
        host: host.to_owned(),
        tail,
        limit: 3,
    };
    let command = wire::ProxyCommand {
        access_log: Some(query),
        ..Default::default()
    };
    it.proxy.execute(command).await.access_log
}

fn statuses(page: &wire::AccessLogPage) -> Vec<u32> {
    page.entries.iter().map(|entry| entry.status).collect()
}

#[tokio::test]
async fn requests_are_logged_with_their_cause_and_escaped() {
    let (mut it, task, (listener, silent)) =
        (Fixture::new().await, echo("a").await, listen().await);
    it.route("http://a", &[task]).await;
    it.get("a/", "").await;
    assert_eq!(read(&mut it, 0, "", None).await, None);

    it.next.access_log = Some(Default::default());
    it.route("http://b,wait=0s", &[]).await;
    it.route("http://c", &[silent]).await;
    it.get("A:80/x?y", "user-agent: \"a\"\tü\\\r\n").await;
    it.get("b/", "").await;
    it.get("other/", "").await;
    let first = read(&mut it, 0, "", None).await.unwrap();
    assert_eq!(statuses(&first), [200, 503, 404]);
    let entry = &first.entries[0];
    assert_eq!(
        (&*entry.target, &*entry.route, &entry.task),
        ("/x?y", "http://a", &task.to_string())
    );
    assert_eq!(entry.user_agent, r"\x22a\x22\x09\xC3\xBC\x5C");
    assert!(entry.bytes > 0 && entry.cause.is_empty());
    assert_eq!(first.entries[1].cause, "no task runs");
    assert_eq!(first.entries[2].cause, "no route for this host and path");

    let (client, _task) = (
        it.start("GET", "c/", "").await,
        Wire::accept(&listener).await,
    );
    drop(client);
    soon(async {
        while statuses(&read(&mut it, first.next, "", None).await.unwrap()) != [499] {
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert_eq!(statuses(&read(&mut it, 0, "a", None).await.unwrap()), [200]);
    assert_eq!(
        statuses(&read(&mut it, 0, "", Some(2)).await.unwrap()),
        [404, 499]
    );
}

#[tokio::test]
async fn a_log_that_nobody_reads_drops_entries_and_counts_them() {
    const REQUESTS: u64 = 17_000;
    let mut it = Fixture::new().await;
    it.next.access_log = Some(Default::default());
    it.route("http://a", &[]).await;
    let start = read(&mut it, 0, "", None).await.unwrap().next;
    let (mut wire, url) = (it.connect().await, format!("other/{}", "x".repeat(1100)));
    for _ in 0..REQUESTS {
        wire.request("GET", &url, "").await;
        wire.message().await;
    }

    let page = read(&mut it, start, "", None).await.unwrap();
    assert_eq!(page.end - start, REQUESTS);
    assert!(
        page.lost > 0 && page.next - start == page.lost + 3,
        "{} were lost",
        page.lost
    );
    assert_eq!(page.entries[0].target.len(), 1024);
}

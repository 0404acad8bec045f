//! The crate etcd-client works over gRPC with mutual TLS and a password.

use std::time::Duration;
use std::{env, fs};

use etcd_client::{
    Certificate, Client, Compare, CompareOp, ConnectOptions, Event, EventType, Identity,
    LockOptions, PutOptions, TlsOptions, Txn, TxnOp, WatchStream,
};

const TTL_S: i64 = 600;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let mut client = connect(&env::var("APP_PASSWORD")?).await?;
    put_and_get(&mut client).await?;
    transaction(&mut client).await?;
    watch(&mut client).await?;
    lease(&mut client).await?;
    lock(&mut client).await?;
    expect_failure(value_of(&mut client, "/secret").await, "etcdserver: permission denied");
    expect_failure(connect("wrong").await, "invalid user ID or password");
    Ok(())
}

async fn connect(password: &str) -> Result<Client> {
    let file = |variable| -> Result<Vec<u8>> { Ok(fs::read(env::var(variable)?)?) };
    let tls = TlsOptions::new()
        .ca_certificate(Certificate::from_pem(file("CA_FILE")?))
        .identity(Identity::from_pem(file("CERT_FILE")?, file("KEY_FILE")?));
    let options = ConnectOptions::new().with_tls(tls).with_user("app", password);
    let endpoint = format!("https://127.0.0.1:{}", env::var("SERVER_PORT")?);
    Ok(Client::connect([endpoint], Some(options)).await?)
}

async fn put_and_get(client: &mut Client) -> Result {
    client.put("/app/key", "value", None).await?;
    assert_eq!(value_of(client, "/app/key").await?.as_deref(), Some("value"));
    Ok(())
}

async fn transaction(client: &mut Client) -> Result {
    let replace_first = |value| {
        Txn::new()
            .when([Compare::value("/app/swap", CompareOp::Equal, "first")])
            .and_then([TxnOp::put("/app/swap", value, None)])
    };
    client.put("/app/swap", "first", None).await?;
    assert!(client.txn(replace_first("second")).await?.succeeded());
    assert!(!client.txn(replace_first("third")).await?.succeeded());
    assert_eq!(value_of(client, "/app/swap").await?.as_deref(), Some("second"));
    Ok(())
}

async fn watch(client: &mut Client) -> Result {
    let mut stream = client.watch("/app/watched", None).await?;
    assert!(stream.message().await?.is_some_and(|response| response.created()));
    client.put("/app/watched", "seen", None).await?;
    assert_eq!(next_event(&mut stream).await?.kv().ok_or("no key")?.value(), b"seen");
    client.delete("/app/watched", None).await?;
    assert_eq!(next_event(&mut stream).await?.event_type(), EventType::Delete);
    Ok(())
}

async fn lease(client: &mut Client) -> Result {
    let id = client.lease_grant(TTL_S, None).await?.id();
    client.put("/app/leased", "value", Some(PutOptions::new().with_lease(id))).await?;
    let (mut keeper, mut renewals) = client.lease_keep_alive(id).await?;
    keeper.keep_alive().await?;
    assert_eq!(renewals.message().await?.map(|response| response.ttl()), Some(TTL_S));
    assert_eq!(value_of(client, "/app/leased").await?.as_deref(), Some("value"));
    client.lease_revoke(id).await?;
    assert_eq!(value_of(client, "/app/leased").await?, None);
    Ok(())
}

async fn lock(client: &mut Client) -> Result {
    let first = acquire(client.clone()).await?;
    let mut second = Box::pin(acquire(client.clone()));
    let early = tokio::time::timeout(Duration::from_secs(1), &mut second).await;
    assert!(early.is_err(), "the second caller did not wait: {early:?}");
    client.unlock(first).await?;
    client.unlock(second.await?).await?;
    Ok(())
}

/// Returns the key that holds the lock.
async fn acquire(mut client: Client) -> Result<Vec<u8>> {
    let options = LockOptions::new().with_lease(client.lease_grant(TTL_S, None).await?.id());
    Ok(client.lock("/locks/name", Some(options)).await?.key().to_vec())
}

async fn value_of(client: &mut Client, key: &str) -> Result<Option<String>> {
    let response = client.get(key, None).await?;
    Ok(response.kvs().first().map(|pair| String::from_utf8_lossy(pair.value()).into_owned()))
}

async fn next_event(stream: &mut WatchStream) -> Result<Event> {
    let response = stream.message().await?.ok_or("the watch has ended")?;
    Ok(response.events().first().ok_or("a response without events")?.clone())
}

fn expect_failure<T>(result: Result<T>, text: &str) {
    let found = result.err().map(|error| error.to_string());
    assert!(found.as_ref().is_some_and(|found| found.contains(text)), "{found:?} lacks {text:?}");
}

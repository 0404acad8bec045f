package scenario;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.Lease;
import io.etcd.jetcd.Lock;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.lock.LockResponse;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchEvent;
import java.io.File;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;

/** The library jetcd works over gRPC with mutual TLS and a password. */
public final class Scenario {
  private static final long TTL_S = 600;

  private Scenario() {}

  /** Runs every check. The first failure ends the process. */
  public static void main(String[] arguments) {
    try (Client client = connect(System.getenv("APP_PASSWORD"));
        Client stranger = connect("wrong")) {
      KV kv = client.getKVClient();
      putAndGet(kv);
      transaction(kv);
      watch(kv, client.getWatchClient());
      lease(kv, client.getLeaseClient());
      lock(kv, client.getLeaseClient(), client.getLockClient());
      expectFailure(kv.get(bytes("/secret")), "permission denied");
      expectFailure(stranger.getKVClient().get(bytes("/app/key")), "invalid user ID or password");
    } catch (Exception | AssertionError failure) {
      failure.printStackTrace();
      System.exit(1);
    }
    // The library's threads would keep the process alive.
    System.exit(0);
  }

  private static Client connect(String password) throws Exception {
    return Client.builder()
        .endpoints("https://127.0.0.1:" + System.getenv("SERVER_PORT"))
        .authority("localhost")
        .sslContext(
            tls -> {
              tls.trustManager(file("CA_FILE"));
              tls.keyManager(file("CERT_FILE"), file("KEY_FILE"));
            })
        .user(bytes("app"))
        .password(bytes(password))
        .build();
  }

  private static void putAndGet(KV kv) throws Exception {
    kv.put(bytes("/app/key"), bytes("value")).get();
    expect(values(kv, "/app/key"), List.of("value"));
  }

  private static void transaction(KV kv) throws Exception {
    kv.put(bytes("/app/swap"), bytes("first")).get();
    expect(replaceFirst(kv, "second"), true);
    expect(replaceFirst(kv, "third"), false);
    expect(values(kv, "/app/swap"), List.of("second"));
  }

  private static boolean replaceFirst(KV kv, String value) throws Exception {
    ByteSequence key = bytes("/app/swap");
    return kv.txn()
        .If(new Cmp(key, Cmp.Op.EQUAL, CmpTarget.value(bytes("first"))))
        .Then(Op.put(key, bytes(value), PutOption.DEFAULT))
        .commit()
        .get()
        .isSucceeded();
  }

  private static void watch(KV kv, Watch watch) throws Exception {
    ByteSequence key = bytes("/app/watched");
    long revision = kv.put(key, bytes("seen")).get().getHeader().getRevision();
    BlockingQueue<WatchEvent> events = new LinkedBlockingQueue<>();
    WatchOption from = WatchOption.builder().withRevision(revision).build();
    final Watch.Watcher watcher =
        watch.watch(key, from, response -> events.addAll(response.getEvents()));
    expect(events.take().getKeyValue().getValue().toString(UTF_8), "seen");
    kv.delete(key).get();
    expect(events.take().getEventType(), WatchEvent.EventType.DELETE);
    watcher.close();
  }

  private static void lease(KV kv, Lease leases) throws Exception {
    long id = leases.grant(TTL_S).get().getID();
    kv.put(bytes("/app/leased"), bytes("value"), PutOption.builder().withLeaseId(id).build()).get();
    expect(leases.keepAliveOnce(id).get().getTTL(), TTL_S);
    expect(values(kv, "/app/leased"), List.of("value"));
    leases.revoke(id).get();
    expect(values(kv, "/app/leased"), List.of());
  }

  private static void lock(KV kv, Lease leases, Lock locks) throws Exception {
    ByteSequence name = bytes("/locks/name");
    final LockResponse first = locks.lock(name, leases.grant(TTL_S).get().getID()).get();
    Future<LockResponse> second = locks.lock(name, leases.grant(TTL_S).get().getID());
    // A waiting caller has a key below the lock's name, like the holder.
    while (kv.get(name, GetOption.builder().isPrefix(true).build()).get().getCount() < 2) {
      Thread.sleep(10);
    }
    Thread.sleep(200);
    expect(second.isDone(), false);
    locks.unlock(first.getKey()).get();
    locks.unlock(second.get().getKey()).get();
  }

  private static List<String> values(KV kv, String key) throws Exception {
    return kv.get(bytes(key)).get().getKvs().stream()
        .map(pair -> pair.getValue().toString(UTF_8))
        .toList();
  }

  private static void expect(Object found, Object expected) {
    if (!expected.equals(found)) {
      throw new AssertionError("found " + found + ", expected " + expected);
    }
  }

  private static void expectFailure(Future<?> call, String text) throws Exception {
    try {
      throw new AssertionError("found " + call.get() + ", expected the error: " + text);
    } catch (ExecutionException failure) {
      for (Throwable cause = failure; cause != null; cause = cause.getCause()) {
        if (cause.toString().contains(text)) {
          return;
        }
      }
      throw failure;
    }
  }

  private static ByteSequence bytes(String text) {
    return ByteSequence.from(text, UTF_8);
  }

  private static File file(String variable) {
    return new File(System.getenv(variable));
  }
}

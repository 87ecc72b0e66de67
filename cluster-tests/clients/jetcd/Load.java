import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.Observers;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeoutException;

/** Load from jetcd for scripts/lib/sick_member.sh, which describes the protocol. */
public class Load {
    /** Each client picks a member for its watch and one for its lease, so some pick the sick one. */
    static final int CLIENTS = 4;
    static final ByteSequence LAST = ByteSequence.from("last", UTF_8);

    record Session(KV kv, ByteSequence key, long lease, CountDownLatch sawLast) {}

    static Session start(String endpoints, int number) throws Exception {
        var client = Client.builder().endpoints(endpoints.split(",")).build();
        var key = ByteSequence.from("jetcd/" + number, UTF_8);
        var lease = client.getLeaseClient().grant(8).get();
        client.getLeaseClient().keepAlive(lease.getID(), Observers.observer(renewal -> {}));
        var sawLast = new CountDownLatch(1);
        var from = WatchOption.builder().withRevision(lease.getHeader().getRevision() + 1).build();
        client.getWatchClient().watch(key, from, answer -> {
            if (answer.getEvents().stream().anyMatch(event -> event.getKeyValue().getValue().equals(LAST))) {
                sawLast.countDown();
            }
        });
        return new Session(client.getKVClient(), key, lease.getID(), sawLast);
    }

    public static void main(String[] arguments) throws Exception {
        // The client's threads would keep the process alive.
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        var marks = Path.of(arguments[1]);
        var sessions = new ArrayList<Session>();
        for (int number = 0; number < CLIENTS; number++) {
            sessions.add(start(arguments[0], number));
        }
        System.out.println("started");
        int counted = 0;
        for (int turn = 0; !Files.exists(marks.resolve("stop")); turn++) {
            var session = sessions.get(turn % CLIENTS);
            boolean counts = Files.exists(marks.resolve("count"));
            try {
                session.kv.put(session.key, session.key).get(5, SECONDS);
                session.kv.get(session.key).get(5, SECONDS);
                counted += counts ? 2 : 0;
            } catch (ExecutionException | TimeoutException error) {
                if (counts) {
                    throw error;
                }
            }
            Thread.sleep(20);
        }
        if (Files.exists(marks.resolve("requests-only"))) {
            sessions.clear();
        }
        for (var session : sessions) {
            // Fails if the lease has expired.
            session.kv.put(session.key, LAST, PutOption.builder().withLeaseId(session.lease).build()).get();
            session.sawLast.await();
        }
        System.out.println(counted + " requests");
        System.exit(0);
    }
}

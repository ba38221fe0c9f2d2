import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.ClientBuilder;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.common.exception.ErrorCode;
import io.etcd.jetcd.common.exception.EtcdException;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchResponse;
import io.grpc.stub.StreamObserver;
import java.io.File;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executors;
import java.util.function.Supplier;

/** The application of the table that uses jetcd. ../run describes its environment and its output. */
final class Application {
    private static final long LEASE_SECONDS = 15;
    private static final long CALL_INTERVAL_MILLISECONDS = 500;
    private static final long CALL_TIMEOUT_SECONDS = 5;
    private static final long SETUP_TIMEOUT_SECONDS = 120;
    private static final String PREFIX = System.getenv("ETCD_PREFIX");
    private static final ByteSequence DATA_KEY = bytes(PREFIX + "data");

    static void main() {
        try {
            start();
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    private static void start() throws Exception {
        Client client = connect();
        watch(client, "busy", "app/busy");
        watch(client, "quiet", PREFIX + "quiet");
        KV kv = client.getKVClient();
        long lease = await(client.getLeaseClient().grant(LEASE_SECONDS)).getID();
        await(kv.put(bytes(PREFIX + "lease"), bytes("held"), PutOption.builder().withLeaseId(lease).build()));
        client.getLeaseClient().keepAlive(lease, new LeaseObserver());
        report("ready");

        Runnable calls = () -> {
            call("put", () -> kv.put(DATA_KEY, bytes("value")));
            call("get", () -> kv.get(DATA_KEY));
        };
        Executors.newSingleThreadScheduledExecutor()
                .scheduleAtFixedRate(calls, CALL_INTERVAL_MILLISECONDS, CALL_INTERVAL_MILLISECONDS, MILLISECONDS);
    }

    private static Client connect() throws Exception {
        String[] endpoints = System.getenv("ETCD_ENDPOINTS").split(",");
        ClientBuilder builder = Client.builder().endpoints(endpoints);
        if (endpoints[0].startsWith("https:")) {
            builder.sslContext(context -> context.trustManager(new File(System.getenv("ETCD_CA"))));
        }
        String user = System.getenv("ETCD_USER");
        if (user == null) {
            return builder.build();
        }
        Client client = builder.copy().user(bytes(user)).password(bytes(System.getenv("ETCD_PASSWORD"))).build();
        try {
            await(client.getKVClient().get(DATA_KEY));
            return client;
        } catch (ExecutionException error) {
            // The library cannot have a password while authentication is off.
            if (!describe(error).contains("authentication is not enabled")) {
                throw error;
            }
            client.close();
            return builder.build();
        }
    }

    /** Returns when the server has created the watch. */
    private static void watch(Client client, String name, String key) throws Exception {
        var listener = new WatchListener(name);
        client.getWatchClient().watch(bytes(key), WatchOption.builder().withCreateNotify(true).build(), listener);
        await(listener.created);
    }

    private static void call(String name, Supplier<CompletableFuture<?>> begin) {
        long start = System.nanoTime();
        begin.get().orTimeout(CALL_TIMEOUT_SECONDS, SECONDS).whenComplete((_, error) -> {
            String outcome = error == null ? "ok" : "failed " + describe(error);
            report("call " + name + " " + (System.nanoTime() - start) / 1_000_000 + " " + outcome);
        });
    }

    private static <T> T await(CompletableFuture<T> step) throws Exception {
        return step.get(SETUP_TIMEOUT_SECONDS, SECONDS);
    }

    private static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }

    /** Returns the innermost cause, which has the server's message. */
    private static String describe(Throwable error) {
        return error.getCause() == null ? error.toString() : describe(error.getCause());
    }

    /** Prints one line, even if an error message has several. */
    private static void report(String text) {
        System.out.println(text.replace('\n', ' '));
    }

    /** The library reports each error, also if it then resumes the watch. It calls `onCompleted` when it gives up. */
    private static final class WatchListener implements Watch.Listener {
        private final CompletableFuture<Void> created = new CompletableFuture<>();
        private final String name;
        private volatile String reason = "the stream has ended";

        WatchListener(String name) {
            this.name = name;
        }

        @Override
        public void onNext(WatchResponse response) {
            if (response.isCreatedNotify()) {
                created.complete(null);
            } else if (response.getEvents().isEmpty()) {
                report("unexpected " + name + " no events at revision " + response.getHeader().getRevision());
            }
            for (var event : response.getEvents()) {
                report("event " + name + " " + event.getKeyValue().getValue().toString(UTF_8));
            }
        }

        @Override
        public void onError(Throwable error) {
            reason = describe(error);
            System.err.println("watch " + name + ": " + reason);
        }

        @Override
        public void onCompleted() {
            report("lost " + name + " " + reason);
        }
    }

    /** The library goes on after an error, unless the lease is gone. It calls `onCompleted` after a whole TTL without a renewal. */
    private static final class LeaseObserver implements StreamObserver<LeaseKeepAliveResponse> {
        @Override
        public void onNext(LeaseKeepAliveResponse response) {}

        @Override
        public void onError(Throwable error) {
            if (error instanceof EtcdException failure && failure.getErrorCode() == ErrorCode.NOT_FOUND) {
                report("lost lease " + describe(error));
            } else {
                System.err.println("lease: " + describe(error));
            }
        }

        @Override
        public void onCompleted() {
            report("lost lease it was not renewed in time");
        }
    }
}

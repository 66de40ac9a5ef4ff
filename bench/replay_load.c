/* A load generator that takes little CPU time, so that a small machine can show what a further shard gains.
 *
 *     replay_load PORT CONNECTIONS FILE PIPELINE_BYTES REPLY_BYTES
 *
 * FILE holds encoded pipelines of PIPELINE_BYTES each. The replies to each have REPLY_BYTES in all, and the kernel
 * discards them unread. For each number of seconds on the standard input, the program keeps one pipeline in flight per
 * connection for that long, waits for the last replies, and prints the number of pipelines. harness/second_core.py runs it.
 */
#include <arpa/inet.h>
#include <err.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

enum { MAX_CONNECTIONS = 1024, REPLY_TIMEOUT_MS = 30000 };

struct connection {
    int socket;
    long missing_bytes;
};

static struct connection connections[MAX_CONNECTIONS];
static const char *pipelines;
static long pipeline_count, pipeline_bytes, reply_bytes, next_pipeline;

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (double)time.tv_sec + (double)time.tv_nsec / 1e9;
}

static void open_connection(struct connection *connection, int port, int poll) {
    struct sockaddr_in node = {.sin_family = AF_INET, .sin_port = htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = connection};
    int on = 1;
    connection->socket = socket(AF_INET, SOCK_STREAM, 0);
    if (connect(connection->socket, (struct sockaddr *)&node, sizeof node) ||
        setsockopt(connection->socket, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on) ||
        epoll_ctl(poll, EPOLL_CTL_ADD, connection->socket, &event))
        err(1, "connecting to port %d", port);
}

static void send_pipeline(struct connection *connection) {
    const char *pipeline = pipelines + next_pipeline++ % pipeline_count * pipeline_bytes;
    if (write(connection->socket, pipeline, pipeline_bytes) != pipeline_bytes) err(1, "sending a pipeline");
    connection->missing_bytes = reply_bytes;
}

/* Returns whether the connection's pipeline has all its replies. */
static int receive_replies(struct connection *connection) {
    long received = recv(connection->socket, NULL, reply_bytes + 1, MSG_TRUNC);
    if (received <= 0) errx(1, "the server has closed a connection");
    connection->missing_bytes -= received;
    if (connection->missing_bytes < 0) errx(1, "the replies are longer than expected");
    return connection->missing_bytes == 0;
}

static long run_turn(int poll, int count, double seconds) {
    long first = next_pipeline;
    double end = now() + seconds;
    for (int at = 0; at < count; at++) send_pipeline(&connections[at]);
    for (int active = count; active > 0;) {
        struct epoll_event events[MAX_CONNECTIONS];
        int ready = epoll_wait(poll, events, MAX_CONNECTIONS, REPLY_TIMEOUT_MS);
        if (ready <= 0) errx(1, "the replies are late, or shorter than expected");
        int has_ended = now() >= end;
        for (int at = 0; at < ready; at++) {
            if (!receive_replies(events[at].data.ptr)) continue;
            if (has_ended) active--;
            else send_pipeline(events[at].data.ptr);
        }
    }
    return next_pipeline - first;
}

int main(int argc, char **argv) {
    if (argc != 6) errx(2, "usage: replay_load PORT CONNECTIONS FILE PIPELINE_BYTES REPLY_BYTES");
    int count = atoi(argv[2]);
    pipeline_bytes = atol(argv[4]);
    reply_bytes = atol(argv[5]);
    if (count < 1 || count > MAX_CONNECTIONS || pipeline_bytes < 1) errx(2, "a number is out of range");
    int file = open(argv[3], O_RDONLY);
    pipeline_count = lseek(file, 0, SEEK_END) / pipeline_bytes;
    pipelines = mmap(NULL, pipeline_count * pipeline_bytes, PROT_READ, MAP_SHARED | MAP_POPULATE, file, 0);
    if (pipelines == MAP_FAILED) err(1, "reading %s", argv[3]);
    /* Generators that share a file must not request the same keys at the same time. */
    srandom(getpid());
    next_pipeline = random() % pipeline_count;
    int poll = epoll_create1(0);
    for (int at = 0; at < count; at++) open_connection(&connections[at], atoi(argv[1]), poll);
    for (double seconds; scanf("%lf", &seconds) == 1; fflush(stdout)) printf("%ld\n", run_turn(poll, count, seconds));
    return 0;
}

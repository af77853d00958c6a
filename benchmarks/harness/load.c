/* The two loops of the load generator, for Python's ctypes (see load.py).
 * They use plain sockets and epoll, start no thread, and allocate nothing after the start.
 *
 * drive:   every channel sends a batch, waits for its whole response, and sends the next.
 * deliver: in each round the channels that have a batch send it, and the round ends when all
 *          channels have received their newlines (one channel writes, and thousands listen).
 *
 * A channel that speaks HTTP/2 (RFC 9113) counts the frames of one type in place of newlines.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#define CLOSED (-1)
#define SILENT (-2)
#define FAILED (-3)
#define SILENCE_MS 60000
#define READ_SIZE (1 << 18)
#define FRAME_HEADER 9
#define FRAME_ROOM (FRAME_HEADER + 16384) /* the largest frame that a server may send */

struct channel {
    const char *data;    /* all batches, concatenated */
    const long *offsets; /* the start of each batch, and then the end of the last */
    long batches;        /* the number of batches; 0 if the channel only listens */
    long next;           /* the batch to send next */
    long newlines;       /* the number of newlines in the response to a batch */
    long limit;          /* batches to send; 0 for as many as there is time for */
    long missing;        /* newlines still to come */
    long done;           /* completed batches */
    long bytes;          /* bytes received */
    double sent;         /* when the last batch was sent */
    int fd;
    int record;          /* whether to record the round-trip times */
    int paced;           /* whether to wait for the next tick before each batch */
    int waiting;
    int http2;           /* whether the connection speaks HTTP/2 */
    char mark;           /* the byte, or the type of frame, that is counted as a newline */
};

static char buffer[READ_SIZE + FRAME_ROOM];

static double now(void)
{
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return t.tv_sec + t.tv_nsec * 1e-9;
}

static long count_newlines(const char *data, long size, char mark)
{
    long found = 0;
    for (long i = 0; i < size; i++)
        found += data[i] == mark;
    return found;
}

static long frame_size(const char *frame)
{
    const unsigned char *length = (const unsigned char *)frame;
    return FRAME_HEADER + (length[0] << 16 | length[1] << 8 | length[2]);
}

/* Returns a copy of the frames of one request, on a new stream. The ids of a connection's streams
 * must be odd and increase, but may have gaps, so all channels share one counter. Stream 1 is left
 * to the caller. */
static const char *on_new_stream(const char *frames, long size)
{
    static uint32_t stream = 1;
    uint32_t id = htonl(stream += 2);
    memcpy(buffer, frames, size);
    for (long at = 0; at < size; at += frame_size(buffer + at))
        memcpy(buffer + at + FRAME_HEADER - sizeof id, &id, sizeof id);
    return buffer;
}

/* Counts the frames in the first `got` bytes of the buffer, and waits for the rest of the last. */
static int count_frames(struct channel *c, long got)
{
    for (long at = 0; at < got;) {
        long size = got - at < FRAME_HEADER ? FRAME_HEADER : frame_size(buffer + at);
        if (size > FRAME_ROOM)
            return CLOSED;
        if (at + size <= got) {
            c->missing -= buffer[at + 3] == c->mark;
            at += size;
            continue;
        }
        struct pollfd p = {c->fd, POLLIN, 0};
        if (poll(&p, 1, SILENCE_MS) == 0)
            return SILENT;
        long more = recv(c->fd, buffer + got, at + size - got, MSG_DONTWAIT);
        if (more <= 0)
            return CLOSED;
        got += more;
    }
    return 0;
}

static int send_batch(struct channel *c)
{
    const char *data = c->data + c->offsets[c->next];
    long left = c->offsets[c->next + 1] - c->offsets[c->next];
    if (c->http2)
        data = on_new_stream(data, left);
    c->next = (c->next + 1) % c->batches;
    c->missing = c->newlines;
    c->waiting = 1;
    if (c->record)
        c->sent = now();
    while (left > 0) {
        long sent = send(c->fd, data, left, MSG_NOSIGNAL | MSG_DONTWAIT);
        if (sent < 0 && (errno == EAGAIN || errno == EINTR)) {
            struct pollfd p = {c->fd, POLLOUT, 0};
            if (poll(&p, 1, SILENCE_MS) == 0)
                return SILENT;
            continue;
        }
        if (sent < 0)
            return CLOSED;
        data += sent;
        left -= sent;
    }
    return 0;
}

static int receive(struct channel *c)
{
    long got = recv(c->fd, buffer, READ_SIZE, MSG_DONTWAIT);
    if (got < 0 && (errno == EAGAIN || errno == EINTR))
        return 0;
    if (got <= 0)
        return CLOSED;
    c->bytes += got;
    if (c->http2)
        return count_frames(c, got);
    c->missing -= count_newlines(buffer, got, c->mark);
    return 0;
}

static int watch_all(struct channel *channels, int count)
{
    int poller = epoll_create1(EPOLL_CLOEXEC);
    for (int i = 0; poller >= 0 && i < count; i++) {
        struct epoll_event e = {.events = EPOLLIN, .data.u32 = i};
        if (epoll_ctl(poller, EPOLL_CTL_ADD, channels[i].fd, &e) < 0) {
            close(poller);
            return -1;
        }
    }
    return poller;
}

static int finished(const struct channel *c)
{
    return c->limit && c->done >= c->limit;
}

/* Sends batches for `seconds`, or until all channels with a limit have reached it, and then waits
 * for the pending responses. `tick` is the time between the batches of a paced channel, in seconds.
 * `times` receives at most `capacity` round-trip times of the channels that record them. */
int drive(struct channel *channels, int count, double seconds, double tick, float *times,
          long capacity, long *recorded, double *elapsed)
{
    struct epoll_event events[256];
    int poller = watch_all(channels, count), status = 0, outstanding = 0, limited = 0, open = 1;
    double begin = now(), deadline = begin + seconds, next_tick = begin + tick, heard = begin;
    if (poller < 0)
        return FAILED;
    *recorded = 0;
    for (int i = 0; i < count && status == 0; i++) {
        limited += channels[i].limit > 0;
        status = send_batch(&channels[i]);
        outstanding++;
    }
    while (status == 0 && (outstanding > 0 || open)) {
        int ready = epoll_wait(poller, events, 256, tick > 0 ? 1 : 1000);
        double time = now();
        if (ready > 0)
            heard = time;
        else if (time - heard > SILENCE_MS / 1000)
            status = SILENT;
        if (time >= deadline)
            open = 0;
        for (int i = 0; i < ready && status == 0; i++) {
            struct channel *c = &channels[events[i].data.u32];
            status = receive(c);
            if (status || !c->waiting || c->missing > 0)
                continue;
            c->waiting = 0;
            c->done++;
            outstanding--;
            if (c->record && *recorded < capacity)
                times[(*recorded)++] = now() - c->sent;
            if (c->limit && c->done == c->limit && --limited == 0)
                open = 0;
            if (open && !c->paced && !finished(c)) {
                status = send_batch(c);
                outstanding++;
            }
        }
        if (tick > 0 && open && time >= next_tick) {
            next_tick = time + tick;
            for (int i = 0; i < count && status == 0; i++)
                if (channels[i].paced && !channels[i].waiting && !finished(&channels[i])) {
                    status = send_batch(&channels[i]);
                    outstanding++;
                }
        }
    }
    *elapsed = now() - begin;
    close(poller);
    return status;
}

/* `times` receives, for each round, the seconds from the write to the last newline. */
int deliver(struct channel *channels, int count, int rounds, float *times)
{
    struct epoll_event events[1024];
    int poller = watch_all(channels, count), status = 0;
    if (poller < 0)
        return FAILED;
    for (int round = 0; round < rounds && status == 0; round++) {
        int waiting = count;
        double begin = now();
        for (int i = 0; i < count; i++) {
            channels[i].missing = channels[i].newlines;
            channels[i].waiting = 1;
        }
        for (int i = 0; i < count && status == 0; i++)
            if (channels[i].batches)
                status = send_batch(&channels[i]);
        while (status == 0 && waiting > 0) {
            int ready = epoll_wait(poller, events, 1024, SILENCE_MS);
            if (ready == 0)
                status = SILENT;
            for (int i = 0; i < ready && status == 0; i++) {
                struct channel *c = &channels[events[i].data.u32];
                status = receive(c);
                if (status == 0 && c->waiting && c->missing <= 0) {
                    c->waiting = 0;
                    c->done++;
                    waiting--;
                }
            }
        }
        times[round] = now() - begin;
    }
    close(poller);
    return status;
}

// cable INNER OUTER CONTROL: joins two new tun devices with a delay and a rate, for kernels without netem.
// Each line in the pipe CONTROL sets the round trip (ms), the rates to and from INNER (Mbit/s), the queue (ms) and
// the loss (%). As in a router, a packet waits for the earlier ones, and is dropped if the queue is full.
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/if_tun.h>
#include <linux/virtio_net.h>
#include <net/if.h>
#include <poll.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/resource.h>
#include <time.h>
#include <unistd.h>

// The IP and TCP headers of one frame, and the packets that one direction may read before the other's turn.
enum { HEADER_BYTES = 52, BURST = 64 };

struct packet {
    struct packet *next;
    double due;
    int size;
    char bytes[];
};

struct direction {
    struct packet *first, *last;
    double busy_until, mbit;
};

static struct direction directions[2] = { { .mbit = 1e4 }, { .mbit = 1e4 } };
static double trip_ms = 0, queue_ms = 50, loss_percent = 0;

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

// With offloads, a fast link passes up to 64 KiB in one call.
static int open_tun(const char *name) {
    struct ifreq request = { .ifr_flags = IFF_TUN | IFF_NO_PI | IFF_VNET_HDR };
    int fd = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
    snprintf(request.ifr_name, IFNAMSIZ, "%s", name);
    if (fd < 0 || ioctl(fd, TUNSETIFF, &request) || ioctl(fd, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4))
        err(2, "%s", name);
    return fd;
}

static void configure(int control) {
    char line[200] = "";
    if (read(control, line, sizeof line - 1) > 0)
        sscanf(line, "%lf %lf %lf %lf %lf", &trip_ms, &directions[1].mbit, &directions[0].mbit, &queue_ms, &loss_percent);
}

static void enqueue(struct direction *way, int from) {
    static union { struct virtio_net_hdr head; char bytes[70000]; } in;
    for (int count = 0, size; count < BURST && (size = read(from, &in, sizeof in)) > 0; count++) {
        double arrival = now();
        if (way->busy_until < arrival) way->busy_until = arrival;
        if (way->busy_until - arrival > queue_ms / 1e3 || drand48() * 100 < loss_percent) continue;

        int bytes = size - sizeof in.head;
        if (in.head.gso_size) bytes += (bytes - HEADER_BYTES - 1) / in.head.gso_size * HEADER_BYTES;
        way->busy_until += bytes * 8 / (way->mbit * 1e6);

        struct packet *packet = malloc(sizeof *packet + size);
        if (!packet) err(2, "malloc");
        *packet = (struct packet){ NULL, way->busy_until + trip_ms / 2e3, size };
        memcpy(packet->bytes, &in, size);
        *(way->first ? &way->last->next : &way->first) = packet;
        way->last = packet;
    }
}

static void deliver(struct direction *way, int to) {
    struct packet *packet;
    while ((packet = way->first) && packet->due <= now() + 5e-6) {
        // A device that is down loses the packet.
        (void)!write(to, packet->bytes, packet->size);
        way->first = packet->next;
        free(packet);
    }
}

int main(int argc, char **argv) {
    if (argc != 4) errx(2, "usage: cable INNER OUTER CONTROL");
    struct pollfd fds[3] = { { open_tun(argv[1]), POLLIN }, { open_tun(argv[2]), POLLIN }, { open(argv[3], O_RDWR), POLLIN } };
    if (sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){ 1 })) setpriority(PRIO_PROCESS, 0, -20);
    do {
        double wake = now() + 60;
        if (fds[2].revents) configure(fds[2].fd);
        for (int side = 0; side < 2; side++) {
            struct direction *way = &directions[side];
            if (fds[side].revents) enqueue(way, fds[side].fd);
            deliver(way, fds[!side].fd);
            if (way->first && way->first->due < wake) wake = way->first->due;
        }
        double wait = wake - now();
        if (wait < 0) wait = 0;
        ppoll(fds, 3, &(struct timespec){ wait, (wait - (long)wait) * 1e9 }, NULL);
    } while (!((fds[0].revents | fds[1].revents | fds[2].revents) & (POLLERR | POLLNVAL)));
}

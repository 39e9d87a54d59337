// The least that a memcached redirector can do on DPDK: it has no learning, no cache, no list of clients and no VLANs.
//
//   floor EAL-ARGUMENTS -- redirect|forward PERIODS PERIOD_MS
//
// Port 0 receives, and port 1 sends. `redirect` hashes the key of each get, and writes its server's MAC address. `forward` only writes
// an address. The last line of the output has the nanoseconds of CPU time for a packet in the best period.
#include <math.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include <rte_eal.h>
#include <rte_ethdev.h>
#include <rte_mbuf.h>

enum { BURST = 64, BURSTS_PER_CLOCK_READ = 1024, BUFFERS = 16384, CACHED_BUFFERS = 256, DESCRIPTORS = 1024 };
enum { SERVERS = 4, SLOT_BITS = 12, KEY_OFFSET = 54, MAX_KEY_LEN = 250 };

static uint8_t server_of_slot[1 << SLOT_BITS];
static uint8_t macs[SERVERS][RTE_ETHER_ADDR_LEN];
static unsigned long redirected[SERVERS];

// Returns the length of the key of a get for 10.77.0.100:11211, or 0 for any other frame.
static inline unsigned key_len(const struct rte_mbuf *packet, const uint8_t *frame)
{
	// The IP packet also has 36 bytes of headers, `get `, and the end of the line.
	unsigned len = (frame[16] << 8 | frame[17]) - 42;
	bool is_udp = !memcmp(frame + 12, "\x08\x00\x45", 3) && frame[23] == 17;
	bool is_for_pool = is_udp && !memcmp(frame + 30, "\x0a\x4d\x00\x64", 4) && !memcmp(frame + 36, "\x2b\xcb", 2);
	bool is_get = is_for_pool && !memcmp(frame + 44, "\0\0\0\1", 4) && !memcmp(frame + 50, "get ", 4);
	return is_get && len <= MAX_KEY_LEN && KEY_OFFSET + len + 2 <= packet->data_len ? len : 0;
}

// Returns twemproxy's `fnv1a_64`, which has 32 bits.
static inline uint32_t fnv(const uint8_t *key, unsigned len)
{
	uint32_t hash = 0x84222325;
	while (len--)
		hash = (hash ^ (int8_t)*key++) * 0x1b3;
	return hash;
}

static inline void set_destination(uint8_t *frame, unsigned slot)
{
	unsigned server = server_of_slot[slot];
	redirected[server]++;
	memcpy(frame, macs[server], RTE_ETHER_ADDR_LEN);
}

static void redirect(struct rte_mbuf **packets, unsigned count)
{
	for (unsigned i = 0; i < count; i++) {
		uint8_t *frame = rte_pktmbuf_mtod(packets[i], uint8_t *);
		unsigned len = key_len(packets[i], frame);
		if (len)
			set_destination(frame, fnv(frame + KEY_OFFSET, len) >> (32 - SLOT_BITS));
	}
}

static void forward(struct rte_mbuf **packets, unsigned count)
{
	for (unsigned i = 0; i < count; i++)
		set_destination(rte_pktmbuf_mtod(packets[i], uint8_t *), i);
}

static double cpu_ns(void)
{
	struct timespec time;
	clock_gettime(CLOCK_THREAD_CPUTIME_ID, &time);
	return time.tv_sec * 1e9 + time.tv_nsec;
}

static void start_ports(void)
{
	struct rte_mempool *pool = rte_pktmbuf_pool_create("packets", BUFFERS, CACHED_BUFFERS, 0, RTE_MBUF_DEFAULT_BUF_SIZE, SOCKET_ID_ANY);
	if (!pool)
		rte_exit(1, "there is no memory for the packet buffers\n");
	for (int port = 0; port < 2; port++) {
		if (rte_eth_dev_configure(port, 1, 1, &(struct rte_eth_conf){0}) ||
		    rte_eth_rx_queue_setup(port, 0, DESCRIPTORS, SOCKET_ID_ANY, NULL, pool) ||
		    rte_eth_tx_queue_setup(port, 0, DESCRIPTORS, SOCKET_ID_ANY, NULL) || rte_eth_dev_start(port))
			rte_exit(1, "port %d does not start\n", port);
	}
}

// Polls for one period, and returns the nanoseconds for a packet.
static double measure(void (*handle)(struct rte_mbuf **, unsigned), double period_ns)
{
	double began = cpu_ns();
	unsigned long packets = 0;
	while (cpu_ns() - began < period_ns) {
		for (int round = 0; round < BURSTS_PER_CLOCK_READ; round++) {
			struct rte_mbuf *burst[BURST];
			unsigned count = rte_eth_rx_burst(0, 0, burst, BURST);
			handle(burst, count);
			unsigned sent = rte_eth_tx_burst(1, 0, burst, count);
			rte_pktmbuf_free_bulk(burst + sent, count - sent);
			packets += sent;
		}
	}
	return (cpu_ns() - began) / packets;
}

int main(int argc, char **argv)
{
	int used = rte_eal_init(argc, argv);
	if (used < 0 || argc - used != 4)
		rte_exit(1, "usage: floor EAL-ARGUMENTS -- redirect|forward PERIODS PERIOD_MS\n");
	bool is_redirect = !strcmp(argv[used + 1], "redirect");
	int periods = atoi(argv[used + 2]);
	double period_ns = atoi(argv[used + 3]) * 1e6;

	for (unsigned slot = 0; slot < RTE_DIM(server_of_slot); slot++)
		server_of_slot[slot] = rand() % SERVERS;
	for (int server = 0; server < SERVERS; server++) {
		macs[server][0] = 2;
		macs[server][5] = server;
	}
	start_ports();

	double best = INFINITY;
	for (int period = 0; period < periods; period++) {
		double ns = measure(is_redirect ? redirect : forward, period_ns);
		best = RTE_MIN(best, ns);
	}
	if (!redirected[0])
		rte_exit(1, "nothing was redirected\n");
	printf("%.1f\n", best);
	return 0;
}

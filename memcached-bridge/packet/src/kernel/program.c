// Answers and redirects gets of one key in the kernel, before a worker sees them, and lets the servers' replies pass. Runs on ports of
// `net_af_xdp`. Whatever it does not handle goes to the port's worker, which decides by the same rules.
//
// The node writes the maps: see `mod.rs` beside this file and `memcached_bridge::hot::kernel`, which have the same constants.

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/udp.h>
#include <stdbool.h>

#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#include "../../../../fabric/dpdk/program/common.h"

// Longer keys are left to the worker.
#define MAX_KEY 128
// Clients behind more networks are left to the worker.
#define MAX_NETWORKS 16
// Maximum number of servers of a pool.
#define MAX_SERVERS 1024
// Seconds after which the worker looks for a silent station.
#define FRESH 1
// Places for pools.
#define POOL_BITS 10
// In place of a server's index: the worker finds the server.
#define ASK_WORKER 0xffff
// Slots for values of one worker, and the longest reply in one.
#define SLOTS 1024
#define MAX_REPLY 1408
// Cells that tell which keys a worker may have in its own table.
#define CELLS 16384
// The table that counts the recent gets of each key has 2 to the power of this many entries.
#define COUNT_BITS 17
// Masks the timestamp, in seconds, in an entry of the table of recent gets.
#define SECOND_MASK 0xffffff
// Marks a get that goes to the worker as a sample, so that the worker finds hot keys.
#define MARK bpf_htons(0x5308)
// Ethernet with a tag, IPv4, UDP, and the frame of memcached.
#define HEADERS 54
// The time to live of answers, and the flag that keeps them whole.
#define TTL 64
#define DONT_FRAGMENT 0x4000
// Longest time between two updates of the kernel's coarse clock, with 100 each second.
#define LAG 10000000
// Time of a bit in the intervals in which a cache is closed.
#define INTERVAL_SHIFT 26

// A port of the switch.
struct port {
	__u32 number;
	__u32 first_socket;
	// Queues beyond these have no worker.
	__u32 sockets;
	// Whether the interface takes frames that the kernel redirects.
	__u32 takes_frames;
};

// A station that has been heard of: an Ethernet address in a VLAN.
struct station {
	__u32 interface;
	__u32 port;
	__u64 heard;
	// The pools that the station was found to be a server of since it was last heard, one bit for each.
	__u64 pools;
};

// Places are indexes into `words`.
struct pool {
	__u64 address;
	__u64 bit;
	__be32 node;
	__u16 hash;
	// Whether other nodes may write as soon as a value's lease has ended. The program then reads the exact clock, not the coarse one.
	__u16 is_shared;
	// The index of the pool's first word. `enum state` names the words that begin there.
	__u32 state;
	__u32 networks;
	__u32 servers;
	__u32 ring;
	__u32 counters;
	__u32 counters_of_cpu;
	// The cells. The counts of recent gets follow them.
	__u32 cells;
	// 0: the pool has no cache.
	__u32 epochs;
	// The first slot.
	__u32 values;
	__u32 workers;
};

// Words of `state`.
enum state {
	// The upper half has the kind of the ring, the lower one the number of its entries. 0: the worker serves all requests.
	RING_STATE,
	// The node's own MAC address and VLAN.
	NODE_STATION,
	// The number of a key's recent gets for which one sample goes to the worker. It is at most 8.
	GETS_PER_SAMPLE,
};

// Words of `epochs`.
enum epoch { GATE, CLOSED, FLUSHES, VALUES_OF_WRITES };

// A key, and zeros behind it.
struct key {
	__u64 words[MAX_KEY / 8];
};

// A value that may be answered.
struct value {
	// Odd while the worker writes it.
	__u64 version;
	__u64 pool_epoch;
	__u64 bucket_epoch;
	// From here on the worker answers, so that it asks the server again before the value expires.
	__u64 refresh;
	__u64 expires;
	// The word with the epoch of the key's bucket.
	__u32 bucket;
	__u16 key_len;
	__u16 reply_len;
	// The checksum of the reply.
	__u64 sum;
	__u64 hits;
	struct key key;
	unsigned char reply[MAX_REPLY];
};

#define NO_KEY (~0ull)
enum hash { FNV1A_64, FNV1_64, FNV1A_32, FNV1_32, ONE_AT_A_TIME };
// How a hash finds its entry in a ring: see `TableKind`.
enum kind { UPPER_BITS = 1, REMAINDER, JUMP, RENDEZVOUS };
enum counter { REDIRECTED, HITS, VALUE_CHANGED, HAIRPINNED, REQUESTS_OF_SERVERS };

struct {
	__uint(type, BPF_MAP_TYPE_XSKMAP);
	__uint(max_entries, 1024);
	__type(key, __u32);
	__type(value, __u32);
} sockets SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 256);
	__type(key, __u32);
	__type(value, struct port);
} ports SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, 16384);
	__type(key, __u64);
	__type(value, struct station);
} stations SEC(".maps");

// The only interface that a station may be heard on.
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 4096);
	__type(key, __u64);
	__type(value, __u32);
} pinned SEC(".maps");

// The second word multiplies the address of a pool so that the upper bits of the product are its place here.
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1 << POOL_BITS);
	__type(key, __u32);
	__type(value, struct pool);
} pools SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u64);
} words SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct value);
} values SEC(".maps");

static __always_inline __u64 *word(__u32 index)
{
	return bpf_map_lookup_elem(&words, &index);
}

// Reads a word that others change at any time. 0 if there is none.
static __always_inline __u64 read_word(__u32 index)
{
	__u64 *found = word(index);
	return found ? *(volatile __u64 *)found : 0;
}

// Words before those of the pools: the time of the kernel minus that of the workers, and what addresses of pools are multiplied by.
enum global { CLOCK, MULTIPLIER };

static __always_inline __u64 seconds(__u64 now)
{
	return now >> 30;
}

// The pool at an address, or 0.
static __always_inline struct pool *pool_at(__be32 ip, __be16 port, __u64 vlan)
{
	__u64 address = ip | (__u64)port << 32 | vlan << 48;
	__u32 place = address * read_word(MULTIPLIER) >> (64 - POOL_BITS);
	struct pool *pool = bpf_map_lookup_elem(&pools, &place);
	return pool && pool->bit && pool->address == address ? pool : 0;
}

// An Ethernet address and its VLAN as one number.
static __always_inline __u64 station_key(const unsigned char *mac, __u64 vlan)
{
	return *(const __u32 *)mac | (__u64) * (const __u16 *)(mac + 4) << 32 | vlan << 48;
}

static __always_inline void set_station(unsigned char *mac, __u64 station)
{
	*(__u32 *)mac = station;
	*(__u16 *)(mac + 4) = station >> 32;
}

// Notes where a station is, as the worker does with the same frame.
static __always_inline void learn(__u64 key, __u32 interface, const struct port *port)
{
	__u64 now = seconds(bpf_ktime_get_coarse_ns());
	struct station *station = bpf_map_lookup_elem(&stations, &key);
	if (station && station->interface == interface && station->heard == now)
		return;
	__u32 *pin = bpf_map_lookup_elem(&pinned, &key);
	if (pin && *pin != interface)
		return;
	if (!port->takes_frames) {
		bpf_map_delete_elem(&stations, &key);
		return;
	}
	struct station heard = { interface, port->number, now, 0 };
	bpf_map_update_elem(&stations, &key, &heard, BPF_ANY);
}

static __always_inline int to_worker(struct xdp_md *ctx, __u64 source)
{
	__u32 interface = ctx->ingress_ifindex;
	struct port *port = bpf_map_lookup_elem(&ports, &interface);
	if (!port || ctx->rx_queue_index >= port->sockets)
		return XDP_PASS;
	bool is_station = source << 16 && !(source & 1);
	if (is_station)
		learn(source, interface, port);
	return bpf_redirect_map(&sockets, port->first_socket + ctx->rx_queue_index, XDP_PASS);
}

// Whether a length is from 1 to `most`. The barriers keep the compiler from comparing a copy: Linux 6.1 would not know that the length itself has
// the same bounds, and refuse the program.
static __always_inline bool is_length(__u32 *len, __u32 most)
{
	__u32 last = *len - 1;
	barrier_var(last);
	if (last >= most)
		return false;
	barrier_var(last);
	*len = last + 1;
	return true;
}

static __always_inline void count(const struct pool *pool, __u32 counter)
{
	__u64 *counted = word(pool->counters + bpf_get_smp_processor_id() * pool->counters_of_cpu + counter);
	if (counted)
		*counted += 1;
}

// Whether an address is in a network, which has its mask in the upper half. No address is in one of all ones.
static __always_inline bool is_in(__be32 address, __u64 network)
{
	return (address & network >> 32) == (__u32)network && network != ~0ull;
}

// The functions with loops are not inlined: so the kernel checks each by itself, and not once for each way to get there.

// Whether a client is in one of the pool's networks.
__noinline int may_use(__u32 networks, __be32 client)
{
#pragma clang loop unroll(disable)
	for (int index = 0; index < MAX_NETWORKS; index++) {
		if (is_in(client, read_word(networks + index)))
			return true;
	}
	return false;
}

// Whether a station is in a pool's list of servers, which ends at the first 0.
__noinline int is_server(__u32 servers, __u64 station)
{
#pragma clang loop unroll(disable)
	for (int index = 0; index < MAX_SERVERS; index++) {
		__u64 server = read_word(servers + index);
		if (!server)
			break;
		if (server == station)
			return true;
	}
	return false;
}

// The hash of a key on the ring: see `hashing/functions.rs`. Returns `NO_KEY` if there is a space or control character in it.
__noinline __u64 hash_key(const struct key *key, __u32 len, __u32 function)
{
	if (!key)
		return NO_KEY;
	bool is_wide = function == FNV1A_64 || function == FNV1_64;
	bool multiplies_first = function == FNV1_64 || function == FNV1_32;
	__u32 hash = function == ONE_AT_A_TIME ? 0 : is_wide ? 0x84222325 : 0x811c9dc5;
	__u32 prime = is_wide ? 0x1b3 : 0x01000193;
#pragma clang loop unroll(disable)
	for (__u32 at = 0; at < MAX_KEY && at < len; at++) {
		__u32 byte = (__s32)((const signed char *)key)[at];
		if ((byte & 0xff) <= ' ')
			return NO_KEY;
		if (function == ONE_AT_A_TIME) {
			hash += byte;
			hash += hash << 10;
			hash ^= hash >> 6;
		} else if (multiplies_first) {
			hash = hash * prime ^ byte;
		} else {
			hash = (hash ^ byte) * prime;
		}
	}
	if (function == ONE_AT_A_TIME) {
		hash += hash << 3;
		hash ^= hash >> 11;
		hash += hash << 15;
	}
	return hash;
}

// Whether two keys are the same. All words are compared at once, which takes less time than to stop at the first difference.
static __always_inline bool is_same(const struct key *one, const struct key *other)
{
	__u64 differing = 0;
#pragma clang loop unroll(full)
	for (__u32 at = 0; at < MAX_KEY / 8; at++)
		differing |= one->words[at] ^ other->words[at];
	return !differing;
}

// The bucket of a hash by jump consistent hash, or -1 if the worker has to find it. Clients and workers compute it with floating
// point. Their result can differ from the exact one only where that is a whole number.
__noinline __u32 jump(__u32 hash, __u32 buckets)
{
	__u64 key = hash, bucket = 0, next = 0;
#pragma clang loop unroll(disable)
	for (int step = 0; step < 128; step++) {
		if (next >= buckets)
			return bucket;
		bucket = next;
		key = key * 2862933555777941757ull + 1;
		__u64 divisor = (key >> 33) + 1, dividend = (bucket + 1) << 31;
		if (dividend % divisor == 0 && divisor & (divisor - 1))
			return -1;
		next = dividend / divisor;
	}
	return -1;
}

// The server with the highest draw.
__noinline __u32 rendezvous(__u32 ring, __u32 entries, __u32 hash)
{
	__u64 highest = 0;
	__u32 winner = ASK_WORKER;
#pragma clang loop unroll(disable)
	for (__u32 at = 0; at < 128 && at < entries; at += 2) {
		__u64 draw = (read_word(ring + at) ^ hash) + 0x9e3779b97f4a7c15ull;
		draw = (draw ^ draw >> 30) * 0xbf58476d1ce4e5b9ull;
		draw = (draw ^ draw >> 27) * 0x94d049bb133111ebull;
		draw ^= draw >> 31;
		if (draw >= highest) {
			highest = draw;
			winner = read_word(ring + at + 1);
		}
	}
	return winner;
}

// Finds the server of a hash.
static __always_inline __u32 server_of(const struct pool *pool, __u64 state, __u32 hash)
{
	__u32 kind = state >> 32, entries = state, at;
	if (kind == RENDEZVOUS)
		return rendezvous(pool->ring, entries, hash);
	if (kind == JUMP)
		at = jump(hash, entries);
	else
		at = kind == REMAINDER && entries ? hash % entries : hash >> 16;
	if (at > 0xffff)
		return ASK_WORKER;
	// One server for hashes up to the number in the lower half, one for those above.
	__u64 entry = read_word(pool->ring + at);
	return hash <= (__u32)entry ? entry >> 32 & 0xffff : entry >> 48;
}

// Returns the verdict that sends the frame on to a station, or -1 if the station has not been heard of lately. For a station behind the
// frame's own port, returns `XDP_TX` if `may_hairpin`, and otherwise -1.
static __always_inline int redirect(const struct station *from, __u64 key, __u64 now, __u64 bytes, bool may_hairpin)
{
	struct station *to = bpf_map_lookup_elem(&stations, &key);
	if (!to || seconds(now) - to->heard > FRESH)
		return -1;
	bool is_hairpin = to->interface == from->interface;
	if (is_hairpin && !may_hairpin)
		return -1;
	count_traffic(1, from->port, bytes, to->port, bytes);
	return is_hairpin ? XDP_TX : bpf_redirect(to->interface, 0);
}

// Counts a get that misses the cache. Returns whether its key's count has reached `gets_per_sample`, and then begins that count again.
//
// An entry has the key's hash in its upper half, then the second of its last get, and the count in its lowest byte. Each second halves a
// count, as the worker does. All processors share the table, so that a key's gets add up across queues. A race may lose one get.
__noinline int is_sampled(__u32 counts, __u32 hash, __u64 second, __u64 gets_per_sample)
{
	__u64 *cell = word(counts + (hash * 0x9e3779b1u >> (32 - COUNT_BITS)));
	if (!cell)
		return false;
	__u64 entry = *(volatile __u64 *)cell;
	__u64 owner = entry >> 32;
	__u64 age = (second - (entry >> 8)) & SECOND_MASK;
	__u64 count = age < 8 ? (entry & 0xff) >> age : 0;
	if (owner == hash) {
		count += 1;
	} else if (count > 1) {
		// Another key wears the count down. So a flood of cold keys displaces only keys that are hardly warmer.
		count -= 1;
	} else {
		owner = hash;
		count = 1;
	}
	bool is_due = count >= gets_per_sample;
	*(volatile __u64 *)cell = owner << 32 | (second & SECOND_MASK) << 8 | (is_due ? 0 : count);
	return is_due;
}

// Whether the cache may be closed at this time by an interval `{from: 32 bits, until: 32 bits}`. The worker opens it again.
static __always_inline bool closes(__u64 interval, __u64 now)
{
	return interval && (now >> INTERVAL_SHIFT) + 1 >= interval >> 32;
}

// Whether a value may be answered: the same question as `Coherence::is_current`.
static __always_inline bool is_current(const struct pool *pool, const struct value *value, __u64 now)
{
	if (closes(read_word(pool->epochs + CLOSED), now) || closes(read_word(pool->epochs + FLUSHES), now))
		return false;
	// A worker changes the gate before it clears an interval. So the gate is read after the intervals.
	fence();
	return read_word(pool->epochs + GATE) >> 16 == value->pool_epoch &&
	       read_word(value->bucket) >> 16 == value->bucket_epoch && now < value->refresh;
}

static __always_inline __u16 fold(__u64 sum)
{
	sum = (sum & 0xffffffff) + (sum >> 32);
	sum = (sum & 0xffff) + (sum >> 16);
	sum = (sum & 0xffff) + (sum >> 16);
	return (sum & 0xffff) + (sum >> 16);
}

// Whether a worker has begun to write the slot since it had this version.
static __always_inline bool has_changed(const struct value *value, __u64 version)
{
	fence();
	return *(volatile __u64 *)&value->version != version;
}

// Turns a get into its reply. `payload` is where the UDP payload begins.
static __always_inline int answer(struct xdp_md *ctx, const struct pool *pool, struct value *value, __u64 version, __u32 payload,
				  __u64 bytes, __u32 port_number)
{
	__u32 len = value->reply_len;
	__u64 sum = value->sum;
	if (!is_length(&len, MAX_REPLY))
		return -1;
	// The buffer of a virtual interface ends where the packet does, but has 200 bytes before it. So the packet may have to begin earlier.
	__s32 longer = payload + 8 + len - bytes;
	if (bpf_xdp_adjust_tail(ctx, longer)) {
		unsigned char headers[HEADERS];
		if (bpf_xdp_load_bytes(ctx, 0, headers, HEADERS) || bpf_xdp_adjust_head(ctx, -longer))
			return -1;
		if (bpf_xdp_store_bytes(ctx, 0, headers, HEADERS))
			return XDP_DROP;
	}
	if (bpf_xdp_store_bytes(ctx, payload + 8, value->reply, len))
		return XDP_DROP;
	value->hits += 1;
	if (has_changed(value, version)) {
		count(pool, VALUE_CHANGED);
		return XDP_DROP;
	}

	void *data = (void *)(long)ctx->data, *end = (void *)(long)ctx->data_end;
	struct ethhdr *eth = data;
	struct iphdr *ip = data + (payload == 42 ? 14 : 18);
	struct udphdr *udp = (void *)(ip + 1);
	__u32 *frame = (void *)(udp + 1);
	if ((void *)(frame + 2) > end)
		return XDP_DROP;
	// All fields are read before any is written, because it is slow to read a field that was just written.
	__u64 server = station_key(eth->h_dest, 0), client = station_key(eth->h_source, 0);
	__be32 from = ip->saddr, to = ip->daddr;
	__be16 version_and_service = *(__be16 *)ip, ip_len = bpf_htons(sizeof *ip + sizeof *udp + 8 + len);
	__be16 port = udp->source, service_port = udp->dest, udp_len = bpf_htons(sizeof *udp + 8 + len);
	__u64 sum_of_ip = (__u64)from + to + version_and_service + ip_len + ip->id + bpf_htons(DONT_FRAGMENT) +
			  bpf_htons(TTL << 8 | IPPROTO_UDP);
	sum += (__u64)from + to + bpf_htons(IPPROTO_UDP) + udp_len + port + service_port + udp_len + frame[0] + frame[1];
	set_station(eth->h_dest, client);
	set_station(eth->h_source, server);
	ip->saddr = to;
	ip->daddr = from;
	ip->tot_len = ip_len;
	ip->frag_off = bpf_htons(DONT_FRAGMENT);
	ip->ttl = TTL;
	ip->check = ~fold(sum_of_ip);
	udp->source = service_port;
	udp->dest = port;
	udp->len = udp_len;
	__u16 check = ~fold(sum);
	udp->check = check ? check : 0xffff;
	count(pool, HITS);
	count_traffic(1, port_number, bytes, port_number, bytes + longer);
	return XDP_TX;
}

SEC("xdp") int memcached(struct xdp_md *ctx)
{
	void *data = (void *)(long)ctx->data, *end = (void *)(long)ctx->data_end;
	struct ethhdr *eth = data;
	if ((void *)(eth + 1) > end)
		return to_worker(ctx, 0);
	void *after = eth + 1;
	__be16 type = eth->h_proto;
	__u64 vlan = 0;
	if (type == bpf_htons(ETH_P_8021Q)) {
		__be16 *tag = after;
		if ((void *)(tag + 2) > end)
			return to_worker(ctx, 0);
		vlan = bpf_ntohs(tag[0]) & 0xfff;
		type = tag[1];
		after = tag + 2;
	}
	__u64 source = station_key(eth->h_source, vlan);

	// Only whole UDP datagrams over IPv4 without options.
	struct iphdr *ip = after;
	struct udphdr *udp = (void *)(ip + 1);
	unsigned char *payload = (void *)(udp + 1);
	if (type != bpf_htons(ETH_P_IP) || (void *)(payload + 13) > end)
		return to_worker(ctx, source);
	bool is_plain = *(__u8 *)ip == 0x45 && !(ip->frag_off & ~bpf_htons(DONT_FRAGMENT)) && ip->protocol == IPPROTO_UDP;
	if (!is_plain)
		return to_worker(ctx, source);

	bool is_reply = false;
	struct pool *pool = pool_at(ip->daddr, udp->dest, vlan);
	if (!pool) {
		pool = pool_at(ip->saddr, udp->source, vlan);
		is_reply = true;
	}
	if (!pool)
		return to_worker(ctx, source);
	// A sender on a virtual interface may leave the checksum unfinished: it is then the sum of the pseudo header. The worker finishes it.
	if (udp->check == fold((__u64)ip->saddr + ip->daddr + bpf_htons(IPPROTO_UDP) + udp->len))
		return to_worker(ctx, source);
	if (rule_at(0) && must_visit(bpf_ntohl(ip->saddr), bpf_ntohl(ip->daddr), bpf_ntohs(udp->source), bpf_ntohs(udp->dest)))
		return to_worker(ctx, source);

	// Once a second the worker gets a frame of each station, so that it does not forget where the station is.
	struct station *station = bpf_map_lookup_elem(&stations, &source);
	// Up to `LAG` late: the exact time costs a tenth of a get.
	__u64 now = bpf_ktime_get_coarse_ns();
	// A reply must not take that detour. The datagrams of a reply to several keys are not numbered, and the later ones would overtake it.
	// The worker hears from a server anyway, through its answers to probes.
	__u64 max_age = is_reply ? 2 : 0;
	if (!station || station->interface != ctx->ingress_ifindex || seconds(now) > station->heard + max_age)
		return to_worker(ctx, source);
	__u64 workers_time = now - read_word(CLOCK), bytes = end - data;
	barrier_var(bytes);

	int verdict;
	if (is_reply) {
		if (!(station->pools & pool->bit)) {
			if (!is_server(pool->servers, source))
				return to_worker(ctx, source);
			station->pools |= pool->bit;
		}
		// A worker has to see the replies to writes. Those begin with neither "VALUE" nor "END\r\n", with few exceptions.
		if (pool->epochs && *(__u16 *)(payload + 2) == 0) {
			const unsigned char *body = payload + 8;
			bool is_value = body[0] == 'V' && body[1] == 'A' && body[2] == 'L' && body[3] == 'U' && body[4] == 'E';
			bool is_end = body[0] == 'E' && body[1] == 'N' && body[2] == 'D' && body[3] == '\r' && body[4] == '\n';
			if (!(is_value || is_end) || workers_time < read_word(pool->epochs + VALUES_OF_WRITES))
				return to_worker(ctx, source);
		}
		verdict = redirect(station, station_key(eth->h_dest, vlan), now, bytes, false);
		return verdict < 0 ? to_worker(ctx, source) : verdict;
	}

	__u64 state = read_word(pool->state + RING_STATE);
	if (!state)
		return to_worker(ctx, source);
	// The only datagram of its request: "get ", a key, and the end of the line.
	__u32 len = bpf_ntohs(udp->len) - sizeof *udp - 8 - 4 - 2;
	bool is_get = *(__u16 *)(payload + 2) == 0 && *(__u16 *)(payload + 4) == bpf_htons(1) && payload[8] == 'g' &&
		      payload[9] == 'e' && payload[10] == 't' && payload[11] == ' ';
	if (!is_get || !is_length(&len, MAX_KEY) || bpf_ntohs(ip->tot_len) != sizeof *ip + bpf_ntohs(udp->len))
		return to_worker(ctx, source);
	if (ip->saddr == ip->daddr || ip->saddr == pool->node ||
	    !(is_in(ip->saddr, read_word(pool->networks)) || may_use(pool->networks, ip->saddr)))
		return to_worker(ctx, source);

	struct key key = {};
	__u32 start = (void *)payload - data;
	const unsigned char *line_end = payload + 12 + len;
	barrier_var(line_end);
	if ((void *)(line_end + 2) > end || line_end[0] != '\r' || line_end[1] != '\n' ||
	    bpf_xdp_load_bytes(ctx, start + 12, &key, len))
		return to_worker(ctx, source);
	__u64 hashed = hash_key(&key, len, pool->hash);
	if (hashed == NO_KEY)
		return to_worker(ctx, source);
	__u32 hash = hashed;
	if (pool->epochs) {
		if (ctx->rx_queue_index >= pool->workers)
			return to_worker(ctx, source);
		workers_time = pool->is_shared ? bpf_ktime_get_ns() - read_word(CLOCK) : workers_time + LAG;
		__u32 slot = pool->values + ctx->rx_queue_index * SLOTS + ((hash ^ hash >> 16) % SLOTS & ~1);
#pragma clang loop unroll(disable)
		for (__u32 way = 0; way < 2; way++) {
			__u32 index = slot + way;
			struct value *value = bpf_map_lookup_elem(&values, &index);
			if (!value)
				return to_worker(ctx, source);
			__u64 version = *(volatile __u64 *)&value->version;
			fence();
			if (version & 1 || value->key_len != len || !is_same(&value->key, &key))
				continue;
			// An old value looks current once its successor's stamp is written. Here the get is still whole, and can go to the worker.
			if (!is_current(pool, value, workers_time) || has_changed(value, version))
				return to_worker(ctx, source);
			verdict = answer(ctx, pool, value, version, start, bytes, station->port);
			return verdict < 0 ? to_worker(ctx, source) : verdict;
		}
		if (workers_time < read_word(pool->cells + hash % CELLS))
			return to_worker(ctx, source);
		__be16 *reserved = (void *)(payload + 6);
		if (is_sampled(pool->cells + CELLS, hash, seconds(now), read_word(pool->state + GETS_PER_SAMPLE))) {
			if (!*reserved)
				*reserved = MARK;
			return to_worker(ctx, source);
		}
	}
	__u32 server = server_of(pool, state, hash);
	__u64 destination = server == ASK_WORKER ? 0 : read_word(pool->servers + server);
	// A frame for another station was flooded to this port, and must not go back out. See `hairpin.rs`.
	__u64 node = read_word(pool->state + NODE_STATION);
	verdict = redirect(station, destination, now, bytes, station_key(eth->h_dest, vlan) == node);
	if (verdict < 0)
		return to_worker(ctx, source);
	set_station(eth->h_dest, destination);
	if (verdict == XDP_TX) {
		set_station(eth->h_source, node);
		count(pool, HAIRPINNED);
	}
	count(pool, REDIRECTED);
	count(pool, REQUESTS_OF_SERVERS + server);
	return verdict;
}

char LICENSE[] SEC("license") = "Apache-2.0";

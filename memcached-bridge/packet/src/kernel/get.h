// Reads a get, and decides what happens to it. The XDP program and the TC program differ only in how they read and send a frame.

#pragma once

#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/udp.h>

#include <bpf/bpf_endian.h>

#include "../../../../fabric/dpdk/program/common.h"
#include "tables.h"

// The length of memcached's header in a datagram.
#define FRAME_LEN 8
// The offset of the key in the payload of a get.
#define KEY_OFFSET 12
// The functions here need this many bytes of a datagram's payload in the frame.
#define MIN_PAYLOAD 13
// Marks a get that goes to the worker as a sample, so that the worker finds hot keys. It replaces a 0, which changes no Internet checksum.
#define MARK 0xffff
// The time to live of answers.
#define TTL 64
// The flag "don't fragment" of an IPv4 header.
#define DONT_FRAGMENT 0x4000
// Longest time between two updates of the kernel's coarse clock, with 100 each second.
#define LAG 10000000
// Time of a bit in the intervals in which a cache is closed.
#define INTERVAL_SHIFT 26

enum action { TO_WORKER, ANSWER, REDIRECT };

// The details of an action.
struct decision {
	// For `ANSWER`: the cached value, and the version that its slot had.
	struct value *value;
	__u64 version;
	// For `REDIRECT`: the index of the key's server, and its MAC address and VLAN.
	__u32 server;
	__u64 station;
};

static __always_inline __u64 seconds(__u64 now)
{
	return now >> 30;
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

// Whether a packet is a whole UDP datagram without IP options.
static __always_inline bool is_plain_datagram(const struct iphdr *ip)
{
	return *(const __u8 *)ip == 0x45 && !(ip->frag_off & ~bpf_htons(DONT_FRAGMENT)) && ip->protocol == IPPROTO_UDP;
}

// Whether a plain datagram is a get of one key from a client of the pool. Sets `key_len`. The frame ends at `end`.
static __always_inline bool is_get(const struct pool *pool, const struct iphdr *ip, const void *end, __u32 *key_len)
{
	const struct udphdr *udp = (const void *)(ip + 1);
	const unsigned char *payload = (const void *)(udp + 1);
	// The only datagram of its request: "get ", a key, and the end of the line.
	*key_len = bpf_ntohs(udp->len) - sizeof *udp - KEY_OFFSET - 2;
	bool begins_right = *(__u16 *)(payload + 2) == 0 && *(__u16 *)(payload + 4) == bpf_htons(1) && payload[8] == 'g' &&
			    payload[9] == 'e' && payload[10] == 't' && payload[11] == ' ';
	if (!begins_right || !is_length(key_len, MAX_KEY) || bpf_ntohs(ip->tot_len) != sizeof *ip + bpf_ntohs(udp->len))
		return false;
	if (ip->saddr == ip->daddr || ip->saddr == pool->node ||
	    !(is_in(ip->saddr, read_word(pool->networks)) || may_use(pool->networks, ip->saddr)))
		return false;
	const unsigned char *line_end = payload + KEY_OFFSET + *key_len;
	barrier_var(line_end);
	return (const void *)(line_end + 2) <= end && line_end[0] == '\r' && line_end[1] == '\n';
}

// Looks for a key's value in the two slots of a worker that can have it. Returns whether the value may be answered.
static __always_inline bool find_value(const struct pool *pool, const struct key *key, __u32 len, __u32 hash, __u32 worker,
				       __u64 workers_time, struct decision *decision)
{
	__u32 slots = 1 << pool->slot_bits;
	__u32 first = pool->values + worker * slots + ((hash ^ hash >> 16) & (slots - 2));
#pragma clang loop unroll(disable)
	for (__u32 way = 0; way < 2; way++) {
		__u32 index = first + way;
		struct value *value = bpf_map_lookup_elem(&values, &index);
		if (!value)
			return false;
		__u64 version = *(volatile __u64 *)&value->version;
		fence();
		if (version & 1 || value->key_len != len || !is_same(&value->key, key))
			continue;
		decision->value = value;
		decision->version = version;
		// An old value looks current once its successor's stamp is written. Here the get is still whole, and can go to the worker.
		return is_current(pool, value, workers_time) && !has_changed(value, version);
	}
	return false;
}

// Decides what happens to a get that has arrived for `worker`. `now` is the kernel's coarse time. A sample gets its mark in `reserved`,
// the last two bytes of memcached's header.
static __always_inline enum action decide(const struct pool *pool, const struct key *key, __u32 len, __u32 worker, __u64 now,
					  __u16 *reserved, struct decision *decision)
{
	__u64 state = read_word(pool->state + RING_STATE);
	__u64 hashed = hash_key(key, len, pool->hash);
	if (!state || hashed == NO_KEY)
		return TO_WORKER;
	__u32 hash = hashed;
	__u32 cells = pool->epochs ? CELLS_PER_SLOT << pool->slot_bits : 0;
	if (cells) {
		if (worker >= pool->workers)
			return TO_WORKER;
		__u64 clock = read_word(CLOCK);
		// Each cached key has a cell. So most cold gets read no slot, and no exact clock.
		if (now - clock < read_word(pool->cells + (hash & (cells - 1)))) {
			__u64 workers_time = (pool->is_shared ? bpf_ktime_get_ns() : now + LAG) - clock;
			return find_value(pool, key, len, hash, worker, workers_time, decision) ? ANSWER : TO_WORKER;
		}
	}
	if (is_sampled(pool->cells + cells, hash, seconds(now), read_word(pool->state + GETS_PER_SAMPLE))) {
		if (!*reserved)
			*reserved = MARK;
		return TO_WORKER;
	}
	decision->server = server_of(pool, state, hash);
	decision->station = decision->server == ASK_WORKER ? 0 : read_word(pool->servers + decision->server);
	return decision->station ? REDIRECT : TO_WORKER;
}

static __always_inline void count_redirect(const struct pool *pool, __u32 server, bool is_hairpin)
{
	count(pool, REDIRECTED);
	count(pool, REQUESTS_OF_SERVERS + server);
	if (is_hairpin)
		count(pool, HAIRPINNED);
}

// Counts the hit of a value that was copied into a frame. Returns false if a worker has changed the value meanwhile.
static __always_inline bool confirm_copy(const struct pool *pool, struct value *value, __u64 version)
{
	value->hits += 1;
	bool is_intact = !has_changed(value, version);
	count(pool, is_intact ? HITS : VALUE_CHANGED);
	return is_intact;
}

// Turns the headers of a get into those of its reply, which has `len` bytes behind memcached's header. Writes all but the UDP checksum,
// and returns the sum of the pseudo header for that. `sum` is that of the reply from its UDP header on.
//
// Routers may fragment the reply. Its identification is that of a worker's reply: see `fabric/dataplane/src/packet/udp4.rs`.
static __always_inline __u64 turn_around(struct ethhdr *eth, struct iphdr *ip, __u32 len, __u64 sum)
{
	struct udphdr *udp = (void *)(ip + 1);
	// All fields are read before any is written, because it is slow to read a field that was just written.
	__u64 server = station_key(eth->h_dest, 0), client = station_key(eth->h_source, 0);
	__be32 from = ip->saddr, to = ip->daddr;
	__be16 version_and_service = *(__be16 *)ip, ip_len = bpf_htons(sizeof *ip + sizeof *udp + FRAME_LEN + len);
	__be16 port = udp->source, service_port = udp->dest, udp_len = bpf_htons(sizeof *udp + FRAME_LEN + len);
	__u64 pseudo_header = (__u64)from + to + bpf_htons(IPPROTO_UDP) + udp_len;
	__be16 id = fold(sum + pseudo_header + ip->id);
	__u64 sum_of_ip = (__u64)from + to + version_and_service + ip_len + id + bpf_htons(TTL << 8 | IPPROTO_UDP);
	set_station(eth->h_dest, client);
	set_station(eth->h_source, server);
	ip->saddr = to;
	ip->daddr = from;
	ip->tot_len = ip_len;
	ip->id = id;
	ip->frag_off = 0;
	ip->ttl = TTL;
	ip->check = ~fold(sum_of_ip);
	udp->source = service_port;
	udp->dest = port;
	udp->len = udp_len;
	return pseudo_header;
}

// Returns the sum of the UDP header and memcached's header of a reply with `len` further bytes. The datagram may still be the get.
static __always_inline __u64 sum_of_headers(const struct udphdr *udp, __u32 len)
{
	const __u32 *frame = (const void *)(udp + 1);
	return (__u64)udp->source + udp->dest + bpf_htons(sizeof *udp + FRAME_LEN + len) + frame[0] + frame[1];
}

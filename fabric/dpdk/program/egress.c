// Sends the host's TCP packets straight to the port of their destination. Runs at the TC egress hook of the host interface.
// All other packets go on to a worker. `src/egress.rs` loads the program, and writes its settings.
//
// The decision depends on addresses and ports, and never on a packet's length or TCP flags. So a connection takes one path.

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/pkt_cls.h>
#include <linux/tcp.h>

#include <bpf/bpf_endian.h>

#include "common.h"

#define TO_WORKER TC_ACT_UNSPEC
// The flag "more fragments" and the fragment offset of IPv4.
#define FRAGMENT_BITS 0x3fff

// The constants of `fabric_dataplane::stations`, which describes the table.
#define WAYS 4
#define PRESENT (1 << 16)
#define PINNED (1 << 17)
#define MULTIPLIER 0x9e3779b97f4a7c15ull
#define NO_PORT 0xffff

struct bucket {
	__u64 keys[WAYS];
	__u64 values[WAYS];
};

// The MAC table of the workers. It is not a copy: they learn into this memory.
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct bucket);
} stations SEC(".maps");

// See `Setting` in `src/egress.rs`.
enum setting { SEED, BUCKETS, OLDEST_SECOND, HOST_MAC, HOST_ADDRESS, HOST_PORT, SETTINGS };

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, SETTINGS);
	__type(key, __u32);
	__type(value, __u64);
} settings SEC(".maps");

// The interface index of each port, or 0 if only workers send to the port.
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, MAX_PORTS);
	__type(key, __u32);
	__type(value, __u64);
} interfaces SEC(".maps");

// Reads a word of an array. Returns 0 beyond its end.
static __always_inline __u64 read_word(void *array, __u32 index)
{
	volatile __u64 *word = bpf_map_lookup_elem(array, &index);
	return word ? *word : 0;
}

// Returns a MAC address as a number, which is also its key on the untagged network.
static __always_inline __u64 mac_number(const unsigned char *mac)
{
	__u64 number = 0;
	for (int at = 0; at < ETH_ALEN; at++)
		number = number << 8 | mac[at];
	return number;
}

// Returns the upper half of a product of 128 bits. eBPF has no instruction for it.
static __always_inline __u64 multiply_high(__u64 a, __u64 b)
{
	__u64 low = (a & 0xffffffff) * (b & 0xffffffff);
	__u64 first_cross = (a >> 32) * (b & 0xffffffff) + (low >> 32);
	// Keeps the compiler from recognizing the wide multiplication, and calling a library for it.
	barrier_var(first_cross);
	__u64 second_cross = (a & 0xffffffff) * (b >> 32) + (first_cross & 0xffffffff);
	return (a >> 32) * (b >> 32) + (first_cross >> 32) + (second_cross >> 32);
}

// Returns the port of a station, as `Stations::find` does, or `NO_PORT`.
static __always_inline __u32 find_port(__u64 key)
{
	__u64 seeded = key ^ read_word(&settings, SEED);
	__u64 hash = multiply_high(seeded, MULTIPLIER) ^ seeded * MULTIPLIER;
	__u32 index = hash & (read_word(&settings, BUCKETS) - 1);
	volatile struct bucket *bucket = bpf_map_lookup_elem(&stations, &index);
	if (!bucket)
		return NO_PORT;
#pragma clang loop unroll(full)
	for (int way = 0; way < WAYS; way++) {
		__u64 value = bucket->values[way];
		fence();
		if (!(value & PRESENT) || bucket->keys[way] != key)
			continue;
		fence();
		// The way may have been given to another station meanwhile. A new second in the upper half does not matter.
		if ((__u32)bucket->values[way] != (__u32)value)
			return NO_PORT;
		if (!(value & PINNED) && value >> 32 < read_word(&settings, OLDEST_SECOND))
			return NO_PORT;
		return (__u16)value;
	}
	return NO_PORT;
}

// Counts the frames into which the packet will be cut, as a worker would.
static __always_inline void count_frames(const struct __sk_buff *skb, __u32 headers_len, __u32 port)
{
	__u64 payload_len = skb->len - headers_len;
	__u64 segment_len = skb->gso_size;
	__u64 frames = 1;
	if (segment_len && payload_len > segment_len)
		frames = (payload_len + segment_len - 1) / segment_len;
	__u64 bytes = payload_len + frames * headers_len;
	count_traffic(frames, read_word(&settings, HOST_PORT), bytes, port, bytes);
}

SEC("classifier") int host_egress(struct __sk_buff *skb)
{
	struct ethhdr eth;
	if (skb->vlan_present || bpf_skb_load_bytes(skb, 0, &eth, sizeof eth) || eth.h_proto != bpf_htons(ETH_P_IP))
		return TO_WORKER;
	// A worker floods frames to a group, and has to learn other sources than the host.
	if (eth.h_dest[0] & 1 || mac_number(eth.h_source) != read_word(&settings, HOST_MAC))
		return TO_WORKER;

	struct iphdr ip;
	if (bpf_skb_load_bytes(skb, sizeof eth, &ip, sizeof ip))
		return TO_WORKER;
	if (ip.protocol != IPPROTO_TCP || ip.ihl * 4 != sizeof ip || ip.frag_off & bpf_htons(FRAGMENT_BITS))
		return TO_WORKER;
	// Intercepted connections, and those of a virtual address, have another source.
	if (bpf_ntohl(ip.saddr) != read_word(&settings, HOST_ADDRESS))
		return TO_WORKER;

	struct tcphdr tcp;
	if (bpf_skb_load_bytes(skb, sizeof eth + sizeof ip, &tcp, sizeof tcp))
		return TO_WORKER;
	__u32 headers_len = sizeof eth + sizeof ip + tcp.doff * 4;
	if (headers_len > skb->len)
		return TO_WORKER;
	if (must_visit(bpf_ntohl(ip.saddr), bpf_ntohl(ip.daddr), bpf_ntohs(tcp.source), bpf_ntohs(tcp.dest)))
		return TO_WORKER;

	__u32 port = find_port(mac_number(eth.h_dest));
	__u32 interface = read_word(&interfaces, port);
	if (!interface)
		return TO_WORKER;
	count_frames(skb, headers_len, port);
	return bpf_redirect(interface, 0);
}

char LICENSE[] SEC("license") = "Apache-2.0";

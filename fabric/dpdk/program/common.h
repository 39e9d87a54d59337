// The maps and functions that the XDP program of the ports and the TC program of the host interface both have.

#pragma once

#include <linux/bpf.h>
#include <stdbool.h>

#include <bpf/bpf_helpers.h>

// Ports that the program counts for.
#define MAX_PORTS 64

// The rules of external functions, up to the first 0. Bits 0 to 31 have a network, 32 to 47 a port or 0, and 48 to 53 the number of the
// network's host bits. See `fabric_switch::external`.
#define MAX_RULES 64
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, MAX_RULES);
	__type(key, __u32);
	__type(value, __u64);
} rules SEC(".maps");

// What the program has handled, by processor and port. The node reads it without system calls.
struct traffic {
	__u64 rx_packets;
	__u64 rx_bytes;
	__u64 tx_packets;
	__u64 tx_bytes;
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, MAX_PORTS);
	__type(key, __u32);
	__type(value, struct traffic);
} traffic SEC(".maps");

// Has the processor finish all earlier reads before it begins later ones.
static __always_inline void fence(void)
{
#ifdef READS_IN_ORDER
	barrier();
#else
	__u64 cell = 0;
	asm volatile("" ::"r"(__sync_fetch_and_add(&cell, 0)));
#endif
}

static __always_inline void count_traffic(__u64 frames, __u32 from, __u64 rx_bytes, __u32 to, __u64 tx_bytes)
{
	__u32 first = bpf_get_smp_processor_id() * MAX_PORTS, received = first + from, sent = first + to;
	struct traffic *counted = bpf_map_lookup_elem(&traffic, &received);
	if (counted) {
		counted->rx_packets += frames;
		counted->rx_bytes += rx_bytes;
	}
	counted = bpf_map_lookup_elem(&traffic, &sent);
	if (counted) {
		counted->tx_packets += frames;
		counted->tx_bytes += tx_bytes;
	}
}

static __always_inline __u64 rule_at(__u32 index)
{
	__u64 *found = bpf_map_lookup_elem(&rules, &index);
	return found ? *(volatile __u64 *)found : 0;
}

// Whether a packet matches one of the rules, and so has to go to a worker.
__noinline int must_visit(__u32 from, __u32 to, __u32 from_port, __u32 to_port)
{
#pragma clang loop unroll(disable)
	for (int index = 0; index < MAX_RULES; index++) {
		__u64 rule = rule_at(index);
		if (!rule)
			break;
		__u64 network = (__u32)rule, port = rule >> 32 & 0xffff, host_bits = rule >> 48 & 63;
		bool has_port = !port || port == from_port || port == to_port;
		if (has_port && (!((from ^ network) >> host_bits) || !((to ^ network) >> host_bits)))
			return true;
	}
	return false;
}

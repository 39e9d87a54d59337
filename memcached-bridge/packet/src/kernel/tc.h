// The program for a node beside the kernel. `to_host` in `fabric/dpdk/program/beside.c` calls it with each named datagram that the worker
// could take: an untagged frame for the interface's own MAC address. A hit and a redirected get leave by that interface.

#pragma once

#include <linux/pkt_cls.h>

#include "get.h"

// The offsets of the UDP header and of its payload in a frame.
#define UDP_OFFSET (ETH_HLEN + sizeof(struct iphdr))
#define PAYLOAD_OFFSET (UDP_OFFSET + sizeof(struct udphdr))
// Maximum length of a frame with a get.
#define MAX_GET (PAYLOAD_OFFSET + KEY_OFFSET + MAX_KEY + 2)

// The program that sends a datagram to the worker.
struct {
	__uint(type, BPF_MAP_TYPE_PROG_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u32);
} slow_path SEC(".maps");

// Turns a get into its reply. Returns `TC_ACT_UNSPEC` if the frame is unchanged.
static __always_inline int answer_at_interface(struct __sk_buff *skb, const struct pool *pool, struct value *value, __u64 version)
{
	__u32 request_len = skb->len;
	__u32 len = value->reply_len;
	__u64 sum = value->sum;
	if (!is_length(&len, MAX_REPLY) || bpf_skb_change_tail(skb, PAYLOAD_OFFSET + FRAME_LEN + len, 0))
		return TC_ACT_UNSPEC;
	if (bpf_skb_store_bytes(skb, PAYLOAD_OFFSET + FRAME_LEN, value->reply, len, BPF_F_INVALIDATE_HASH) ||
	    !confirm_copy(pool, value, version))
		return TC_ACT_SHOT;

	void *data = (void *)(long)skb->data, *end = (void *)(long)skb->data_end;
	struct udphdr *udp = data + UDP_OFFSET;
	if ((void *)(udp + 1) + FRAME_LEN > end)
		return TC_ACT_SHOT;
	sum += sum_of_headers(udp, len);
	__u16 pseudo_header = fold(turn_around(data, data + ETH_HLEN, len, sum));
	// A sender on a veth or a tap leaves its checksum to the NIC (CHECKSUM_PARTIAL), and the reply inherits that state. The field must then
	// have the sum of the pseudo header, and the helper leaves it so. In any other state, the helper writes ~(~field + argument). That is
	// ~(-pseudo_header + sum + 2 * pseudo_header), which is the finished checksum.
	udp->check = pseudo_header;
	if (bpf_l4_csum_replace(skb, UDP_OFFSET + __builtin_offsetof(struct udphdr, check), 0, fold(sum + 2 * pseudo_header),
				BPF_F_MARK_MANGLED_0))
		return TC_ACT_SHOT;
	count_traffic(1, 0, request_len, 0, skb->len);
	return bpf_redirect(skb->ifindex, 0);
}

// Returns whether the UDP checksum of a get is right, absent, or left to the NIC by a sender on a veth or a tap.
static __always_inline bool is_checksum_ok(const struct iphdr *ip, const struct key *key, __u32 len)
{
	const struct udphdr *udp = (const void *)(ip + 1);
	__u64 sum = (__u64)ip->saddr + ip->daddr + bpf_htons(IPPROTO_UDP) + udp->len;
	if (!udp->check || udp->check == fold(sum))
		return true;
	const __u32 *before_key = (const void *)udp;
#pragma clang loop unroll(full)
	for (__u32 at = 0; at < (sizeof *udp + KEY_OFFSET) / 4; at++)
		sum += before_key[at];
#pragma clang loop unroll(full)
	for (__u32 at = 0; at < MAX_KEY / 8; at++)
		sum += (key->words[at] >> 32) + (__u32)key->words[at];
	// Behind a key of odd length, the bytes of the line's end swap their halves of a word.
	sum += (__u64)bpf_htons('\r' << 8 | '\n') << len % 2 * 8;
	return fold(sum) == 0xffff;
}

// Returns `TC_ACT_UNSPEC` for a datagram that needs the worker.
static __always_inline int handle_at_interface(struct __sk_buff *skb)
{
	if (skb->gso_size || skb->len > MAX_GET)
		return TC_ACT_UNSPEC;
	// A driver may have put only the headers into the linear part of the packet.
	if (bpf_skb_pull_data(skb, skb->len))
		return TC_ACT_UNSPEC;
	void *data = (void *)(long)skb->data, *end = (void *)(long)skb->data_end;
	struct ethhdr *eth = data;
	struct iphdr *ip = data + ETH_HLEN;
	struct udphdr *udp = data + UDP_OFFSET;
	unsigned char *payload = data + PAYLOAD_OFFSET;
	if ((void *)(payload + MIN_PAYLOAD) > end || eth->h_proto != bpf_htons(ETH_P_IP) || !is_plain_datagram(ip))
		return TC_ACT_UNSPEC;
	struct pool *pool = pool_at(ip->daddr, udp->dest, 0);
	struct key key = {};
	__u32 len;
	if (!pool || !is_get(pool, ip, end, &len) || bpf_skb_load_bytes(skb, PAYLOAD_OFFSET + KEY_OFFSET, &key, len))
		return TC_ACT_UNSPEC;
	// The host's kernel drops the datagram, and counts it in `UdpInCsumErrors`.
	if (!is_checksum_ok(ip, &key, len))
		return TC_ACT_OK;
	struct decision decision = {};
	enum action action = decide(pool, &key, len, 0, bpf_ktime_get_coarse_ns(), (__u16 *)(payload + 6), &decision);
	if (action == TO_WORKER)
		return TC_ACT_UNSPEC;
	if (action == ANSWER)
		return answer_at_interface(skb, pool, decision.value, decision.version);
	// With the client's source address, a switch would learn the client at this host's port.
	set_station(eth->h_source, station_key(eth->h_dest, 0));
	set_station(eth->h_dest, decision.station);
	count_redirect(pool, decision.server, true);
	count_traffic(1, 0, skb->len, 0, skb->len);
	return bpf_redirect(skb->ifindex, 0);
}

SEC("classifier") int memcached_tc(struct __sk_buff *skb)
{
	int verdict = handle_at_interface(skb);
	if (verdict == TC_ACT_UNSPEC)
		bpf_tail_call(skb, &slow_path, 0);
	return verdict;
}

// A client without a TCP stack: turns each reply into the next get of the same connection.

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/tcp.h>

#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#define GET_LEN 22

// The loader sets these. The key of `get` ends with two zeros.
volatile const __u8 get[GET_LEN];
volatile const __u16 port, reply_len;

// The number of replies for each client port.
struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 1024);
	__type(key, __be16);
	__type(value, __u64);
} replies SEC(".maps");

// A segment whose first option is the time stamps. The frame begins at `ethernet`, so that the rest is aligned.
struct segment {
	__u16 padding;
	struct ethhdr ethernet;
	struct iphdr ip;
	struct tcphdr tcp;
	__be32 option, stamp, echo;
	__u8 data[GET_LEN + 2];
};

#define TCP_LEN (32 + GET_LEN)
#define FRAME_LEN (ETH_HLEN + sizeof(struct iphdr) + TCP_LEN)
#define SWAP(one, other) ({ typeof(one) kept = one; one = other; other = kept; })

static __always_inline __u16 checksum(void *words, __u32 len, __u32 seed)
{
	__u32 sum = bpf_csum_diff(0, 0, words, len, seed);
	return ~((sum + (sum << 16 | sum >> 16)) >> 16);
}

SEC("xdp") int rebound(struct xdp_md *frame)
{
	struct segment s = {};
	if (bpf_xdp_load_bytes(frame, 0, &s.ethernet, FRAME_LEN - GET_LEN) || s.ethernet.h_proto != bpf_htons(ETH_P_IP) ||
	    s.ip.protocol != IPPROTO_TCP || s.tcp.source != bpf_htons(port))
		return XDP_PASS;
	// A miss or an error has another length. It is not counted, and its connection stands still.
	if (bpf_ntohs(s.ip.tot_len) != sizeof s.ip + s.tcp.doff * 4 + reply_len)
		return XDP_DROP;
	__u64 *count = bpf_map_lookup_elem(&replies, &s.tcp.dest);
	if (count)
		++*count;
	else
		bpf_map_update_elem(&replies, &s.tcp.dest, &(__u64){ 1 }, BPF_ANY);
	__u32 number = bpf_get_prandom_u32();

	for (int at = 0; at < GET_LEN; at++)
		s.data[at] = get[at];
	s.data[GET_LEN - 4] += number / 10 % 10;
	s.data[GET_LEN - 3] += number % 10;
	for (int at = 0; at < ETH_ALEN; at++)
		SWAP(s.ethernet.h_source[at], s.ethernet.h_dest[at]);
	SWAP(s.ip.saddr, s.ip.daddr);
	SWAP(s.tcp.source, s.tcp.dest);
	SWAP(s.tcp.seq, s.tcp.ack_seq);
	SWAP(s.stamp, s.echo);
	s.tcp.ack_seq = bpf_htonl(bpf_ntohl(s.tcp.ack_seq) + reply_len);
	s.tcp.doff = (TCP_LEN - GET_LEN) / 4;
	s.ip.tot_len = bpf_htons(FRAME_LEN - ETH_HLEN);
	s.ip.check = s.tcp.check = 0;
	s.ip.check = checksum(&s.ip, sizeof s.ip, 0);
	// The addresses of the pseudo header stand right before the TCP header.
	s.tcp.check = checksum(&s.ip.saddr, sizeof s - offsetof(struct segment, ip.saddr), bpf_htons(IPPROTO_TCP + TCP_LEN));
	if (bpf_xdp_adjust_tail(frame, FRAME_LEN - bpf_xdp_get_buff_len(frame)) || bpf_xdp_store_bytes(frame, 0, &s.ethernet, FRAME_LEN))
		return XDP_DROP;
	return XDP_TX;
}

char LICENSE[] SEC("license") = "Apache-2.0";

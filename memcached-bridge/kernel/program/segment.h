// The headers of TCP segments over IPv4, and their checksums.
#pragma once

#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>

#include "maps.h"

enum flag { FIN = 1, SYN = 2, RST = 4, PSH = 8, ACK = 16 };
enum option { END_OF_OPTIONS, NO_OPTION, SACK = 5, STAMPS = 8 };

// The usual beginning of the options: two fillers, and time stamps.
#define ONLY_STAMPS bpf_htonl(0x0101080a)
#define DONT_FRAGMENT bpf_htons(0x4000)
#define MORE_FRAGMENTS bpf_htons(0x2000)
#define FRAGMENT_OFFSET bpf_htons(0x1fff)
// Bits of `tos` (RFC 3168). A router sets both if it is congested.
#define ECN 3

struct tcp {
	__be16 source, dest;
	__be32 seq, ack;
	// The upper half is the header's length in words.
	__u8 offset, flags;
	__be16 window;
	__u16 check, urgent;
	__be32 option, stamp, echo;
};

// The headers of a plain segment: no options but time stamps. The frame begins at `ethernet`, so that the rest is aligned.
struct headers {
	__u16 padding, ethernet[6];
	__be16 type;
	struct iphdr ip;
	struct tcp tcp;
};

#define TCP_AT (ETH_HLEN + sizeof(struct iphdr))
#define HEADERS (TCP_AT + sizeof(struct tcp))
#define BARE_TCP offsetof(struct tcp, option)

// Compares sequence numbers, which wrap around.
static __always_inline bool before(__u32 one, __u32 other)
{
	return (__s32)(one - other) < 0;
}

static __always_inline __u32 tcp_at(const struct headers *h)
{
	return ETH_HLEN + h->ip.ihl * 4;
}

static __always_inline __u32 tcp_len(const struct headers *h)
{
	return (h->tcp.offset >> 4) * 4;
}

static __always_inline bool is_tcp(const struct headers *h)
{
	return h->type == bpf_htons(ETH_P_IP) && h->ip.protocol == IPPROTO_TCP && !(h->ip.frag_off & FRAGMENT_OFFSET);
}

static __always_inline bool has_stamps_first(const struct headers *h)
{
	return tcp_len(h) >= sizeof h->tcp && h->tcp.option == ONLY_STAMPS;
}

static __always_inline bool has_only_stamps(const struct headers *h)
{
	return tcp_len(h) == sizeof h->tcp && h->tcp.option == ONLY_STAMPS;
}

// Whether a segment says nothing that the socket must hear, apart from its data and its acknowledgement.
static __always_inline bool is_plain(const struct headers *h)
{
	return h->ip.ihl == 5 && !(h->ip.frag_off & MORE_FRAGMENTS) && (h->ip.tos & ECN) != ECN && has_only_stamps(h) &&
	       !(h->tcp.offset & 15) && (h->tcp.flags & ~PSH) == ACK;
}

static __always_inline __u32 data_len(const struct headers *h, __u32 frame_len)
{
	// Merged segments of more than 64 KiB have no length in their header.
	__u32 end = h->ip.tot_len ? ETH_HLEN + (__u32)bpf_ntohs(h->ip.tot_len) : frame_len;
	return end - tcp_at(h) - tcp_len(h);
}

// Copies the headers of a plain segment. A helper would cost more for its calls than for the copy.
static __always_inline void copy_headers(void *to, const void *from)
{
	__builtin_memcpy(__builtin_assume_aligned(to, 2), __builtin_assume_aligned(from, 2), 2);
	__builtin_memcpy(__builtin_assume_aligned(to + 2, 4), __builtin_assume_aligned(from + 2, 4), HEADERS - 2);
}

// Reads the headers of a frame, without options of IP. Returns whether it is a TCP segment.
static __always_inline bool read_headers(struct __sk_buff *skb, struct headers *h)
{
	// A frame with a tag is seen again on the interface of its VLAN.
	if (skb->protocol != bpf_htons(ETH_P_IP) || (skb->vlan_present && skb->vlan_tci & 0xfff))
		return false;
	void *data = (void *)(long)skb->data;
	if (data + HEADERS <= (void *)(long)skb->data_end)
		copy_headers(h->ethernet, data);
	else if (bpf_skb_load_bytes(skb, 0, h->ethernet, HEADERS) && bpf_skb_load_bytes(skb, 0, h->ethernet, TCP_AT + BARE_TCP))
		return false;
	if (!is_tcp(h))
		return false;
	return h->ip.ihl == 5 || !bpf_skb_load_bytes(skb, tcp_at(h), &h->tcp, sizeof h->tcp) ||
	       !bpf_skb_load_bytes(skb, tcp_at(h), &h->tcp, BARE_TCP);
}

static __always_inline __u16 fold(__u64 sum)
{
	sum = (__u32)sum + (sum >> 32);
	__u32 half = (__u32)sum + (sum >> 32);
	return (half + (half << 16 | half >> 16)) >> 16;
}

static __always_inline __u64 sum_of(const void *bytes, const int len)
{
	typedef __u32 __attribute__((may_alias)) word;
	__u64 sum = 0;
#pragma clang loop unroll(full)
	for (int at = 0; at < len / 4; at++)
		sum += ((const word *)bytes)[at];
	return sum;
}

// The sum of bytes that begin at `offset`, from their sum at an even offset (RFC 1071).
static __always_inline __u16 sum_at(__u32 offset, __u16 sum)
{
	return offset & 1 ? __builtin_bswap16(sum) : sum;
}

static __always_inline __u64 pseudo_sum(const struct headers *h)
{
	return (__u64)h->ip.saddr + h->ip.daddr + bpf_htons(IPPROTO_TCP) + bpf_htons(bpf_ntohs(h->ip.tot_len) - sizeof h->ip);
}

// Completes the IP header of a plain segment, and clears the checksum of TCP.
static __always_inline void set_data_len(struct headers *h, __u32 len)
{
	h->ip.tot_len = bpf_htons(HEADERS - ETH_HLEN + len);
	h->ip.check = h->tcp.check = 0;
	h->ip.check = ~fold(sum_of(&h->ip, sizeof h->ip));
}

// Writes the headers of a plain segment. The helper knows whether the card will complete the checksum, and then takes only the pseudo header.
static __always_inline bool write_headers(struct __sk_buff *skb, const struct headers *h, __u32 data_sum)
{
	const __u32 check = TCP_AT + offsetof(struct tcp, check);
	return !bpf_skb_store_bytes(skb, 0, h->ethernet, HEADERS, 0) &&
	       !bpf_l4_csum_replace(skb, check, 0, fold(pseudo_sum(h)), BPF_F_PSEUDO_HDR) &&
	       !bpf_l4_csum_replace(skb, check, 0, fold(sum_of(&h->tcp, sizeof h->tcp) + data_sum), 0);
}

// Adds `more` to the number at offset `at`, and mends the checksum at offset `check`. Returns whether it could.
__noinline int add_to_number(struct __sk_buff *skb, __u32 at, __u32 more, __u32 check)
{
	__be32 old;
	if (bpf_skb_load_bytes(skb, at, &old, sizeof old))
		return false;
	__be32 new = bpf_htonl(bpf_ntohl(old) + more);
	return !bpf_skb_store_bytes(skb, at, &new, sizeof new, 0) &&
	       !bpf_l4_csum_replace(skb, check, 0, sum_at(at, fold((__u64)~old + new)), 0);
}

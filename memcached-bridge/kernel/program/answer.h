// Decides whether a request is answered without the socket, and makes the headers of the reply.
#pragma once

#include "replies.h"
#include "translation.h"

// After so many nanoseconds without a segment of the socket, a request goes to the socket. That renews the pattern for replies, and shows the
// host's firewall that the connection lives.
#define MAX_SILENCE 10000000000ull

// Whether a segment is a new request on an idle connection: the node has answered all earlier ones, and the client has all replies.
static __always_inline bool is_next_request(struct connection *c, struct get *get, struct headers *h, __u32 len)
{
	if (!len || len > MAX_REQUEST || !is_plain(h))
		return false;
	if ((c->state & (READY | PENDING | UNSURE | CLIENT_CLOSED | SERVER_CLOSED | CLIENT_RESET | SERVER_RESET)) != READY || !c->window)
		return false;
	if (bpf_ntohl(h->tcp.seq) - c->more_in != c->received || bpf_ntohl(h->tcp.ack) - c->more_out != c->sent)
		return false;
	struct seat *seat = entry(&seats, c->seat);
	if (!seat || READ_ONCE(seat->idle) != ((__u64)(c->sent - c->first_out) << 32 | (c->received - c->first_in)))
		return false;
	fence(c);
	get->scope = READ_ONCE(seat->scope);
	get->now = bpf_ktime_get_ns();
	return get->scope && get->scope >= guard(0) && get->now < c->sent_time + MAX_SILENCE;
}

// Makes the reply to a segment. Returns false if the socket has to get the segment.
static __always_inline bool prepare(void *context, const bool is_xdp, struct connection *c, struct headers *h, __u32 len)
{
	struct get *get = entry(&gets, 0);
	if (!get || !is_next_request(c, get, h, len))
		return false;
	// The verifier needs both bounds from one comparison.
	__u64 last = len - 1;
	barrier_var(last);
	if (last >= MAX_REQUEST)
		return false;
	barrier_var(last);
	if (is_xdp ? bpf_xdp_load_bytes(context, HEADERS, get->request, last + 1) : bpf_skb_load_bytes(context, HEADERS, get->request, last + 1))
		return false;
	*(__u64 *)(get->request + last + 1) = 0;
	c->request_len = len;
	if (!make_reply(c, get) || c->reply_len > c->mss || c->reply_len > (__u32)bpf_ntohs(h->tcp.window) << (c->window_scale & 15))
		return false;
	// A segment from a virtual interface may have only the sum of its pseudo header.
	__u32 data_sum = bpf_csum_diff(0, 0, (__be32 *)get->request, (last & ~3ull) + 4, 0);
	return fold(pseudo_sum(h) + sum_of(&h->tcp, sizeof h->tcp) + data_sum) == 0xffff || h->tcp.check == fold(pseudo_sum(h));
}

// Whether the socket has to learn that its last bytes have arrived.
static __always_inline bool socket_needs_segment(const struct connection *c)
{
	return c->acknowledged != c->sent;
}

// Notes that the prepared reply is sent. The socket will never see the request.
static __always_inline void commit(struct connection *c, const struct headers *request)
{
	c->request_at = bpf_ntohl(request->tcp.seq);
	c->reply_at = bpf_ntohl(request->tcp.ack);
	c->more_in += c->request_len;
	c->more_out += c->reply_len;
	c->state = (c->state | PENDING) & ~PROBED;
	count_hits();
}

// Whether a segment has bytes of the request whose reply the client still lacks.
static __always_inline bool is_repeated(const struct connection *c, const struct headers *h, __u32 len)
{
	__u32 seq = bpf_ntohl(h->tcp.seq);
	return c->state & PENDING && len && !(h->tcp.flags & RST) &&
	       (seq - c->request_at < c->request_len || c->request_at - seq < len);
}

// Turns every other repetition of a request into a keep-alive for the socket, and returns whether it did. The reply may have gone to a MAC address
// that has changed. The socket's acknowledgement has the new one.
static __always_inline bool probe_socket(struct connection *c, const struct headers *request, struct numbers *to)
{
	c->state ^= PROBED;
	to->seq = c->request_at + c->request_len - c->more_in - 1;
	to->ack = c->reply_at + c->reply_len - c->more_out;
	return c->state & PROBED && is_plain(request);
}

// Makes the headers for `len` bytes of the last reply from offset `at`, without the checksum of TCP.
static __always_inline void make_headers(struct connection *c, const struct headers *request, struct headers *reply, __u32 at, __u32 len)
{
	// Only the last piece acknowledges the request, so that the client repeats it for the others.
	__u32 acknowledged = at + len == c->reply_len ? c->request_len : 0;
	*reply = (struct headers){
		.type = bpf_htons(ETH_P_IP),
		.ip = { .version = 4, .ihl = 5, .tos = c->tos, .id = bpf_get_prandom_u32(), .ttl = c->ttl, .protocol = IPPROTO_TCP },
		.tcp = { .source = request->tcp.dest,
			 .dest = request->tcp.source,
			 .seq = bpf_htonl(c->reply_at + at),
			 .ack = bpf_htonl(c->request_at + acknowledged),
			 .offset = sizeof reply->tcp / 4 << 4,
			 .flags = ACK | PSH,
			 .window = c->window,
			 .option = ONLY_STAMPS,
			 .stamp = bpf_htonl(c->stamp + STAMP_JUMP),
			 .echo = c->echo },
	};
	__builtin_memcpy(reply->ethernet, c->ethernet, sizeof c->ethernet);
	reply->ip.saddr = request->ip.daddr;
	reply->ip.daddr = request->ip.saddr;
	// Routers may fragment what would not be sent again in smaller pieces.
	reply->ip.frag_off = len > PIECE ? DONT_FRAGMENT : 0;
	set_data_len(reply, len);
}

// Copies the last reply behind the headers of a frame.
static __always_inline bool write_reply(void *context, const bool is_xdp, struct connection *c)
{
	__u64 last = c->reply_len - 1;
	barrier_var(last);
	if (last >= MAX_REPLY)
		return false;
	barrier_var(last);
	return !(is_xdp ? bpf_xdp_store_bytes(context, HEADERS, c->reply, last + 1) :
			  bpf_skb_store_bytes(context, HEADERS, c->reply, last + 1, 0));
}

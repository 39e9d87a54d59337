// Follows the segments of a connection, and translates between the socket's numbers and the client's.
#pragma once

#include "segment.h"

// Time stamps of a translated connection jump ahead by this much, in both directions. A segment that misses the translation then looks days
// old, and its receiver drops it (RFC 7323, section 5). So no bytes arrive at a wrong place if the programs are removed or bypassed.
#define STAMP_JUMP (1u << 30)
// A time stamp that is further behind the last one has wrapped around.
#define MAX_OVERTAKEN (1u << 20)

// A segment's new numbers, and what to add to its selective acknowledgements and to the time stamp that it echoes.
struct numbers {
	__u32 seq, ack, more_sack, more_echo;
};

enum verdict { UNCHANGED, TRANSLATE };

// Translates the option at offset `at`. Returns its length, or 0 after an error.
__noinline int translate_option(struct __sk_buff *skb, __u32 at, __u32 end, __u32 more_sack, __u32 check)
{
	struct {
		__u8 kind, len;
	} option;
	if (bpf_skb_load_bytes(skb, at, &option, sizeof option))
		return 0;
	if (option.kind == NO_OPTION)
		return 1;
	// TCP reads no further either.
	if (option.kind == END_OF_OPTIONS || option.len < 2 || at + option.len > end)
		return end - at;
	if (option.kind == STAMPS && option.len == 10)
		return add_to_number(skb, at + 2, STAMP_JUMP, check) && add_to_number(skb, at + 6, -STAMP_JUMP, check) ? 10 : 0;
	for (__u32 edge = 2; option.kind == SACK && edge < 34 && edge + 4 <= option.len; edge += 4)
		if (!add_to_number(skb, at + edge, more_sack, check))
			return 0;
	return option.len;
}

// Writes other numbers into a segment. Returns whether it could.
__noinline int translate(struct __sk_buff *skb, struct headers *h, struct numbers *to)
{
	if (!h || !to)
		return false;
	__u32 at = tcp_at(h), check = at + offsetof(struct tcp, check), end = at + tcp_len(h);
	__u16 less = ~fold(sum_of(&h->tcp, sizeof h->tcp));
	h->tcp.seq = bpf_htonl(to->seq);
	if (h->tcp.flags & ACK)
		h->tcp.ack = bpf_htonl(to->ack);
	__u32 len = BARE_TCP;
	if (has_stamps_first(h)) {
		h->tcp.stamp = bpf_htonl(bpf_ntohl(h->tcp.stamp) + STAMP_JUMP);
		h->tcp.echo = bpf_htonl(bpf_ntohl(h->tcp.echo) + to->more_echo);
		len = sizeof h->tcp;
	}
	if (bpf_skb_store_bytes(skb, at, &h->tcp, len, 0) ||
	    bpf_l4_csum_replace(skb, check, 0, fold(sum_of(&h->tcp, sizeof h->tcp) + less), 0))
		return false;
#pragma clang loop unroll(disable)
	for (int option = 0; option < 40 && len && (at += len) + 1 < end; option++)
		len = translate_option(skb, at, end, to->more_sack, check);
	return len != 0;
}

static __always_inline void note_received(struct connection *c, __u32 end)
{
	if (!(c->state & HAS_RECEIVED) || before(c->received, end))
		c->received = end;
	c->state |= HAS_RECEIVED;
}

// Whether a segment echoes a time stamp from after the jump. `last` is the other end's last time stamp, without the jump.
static __always_inline bool echoes_jump(const struct headers *h, __u32 last)
{
	return has_stamps_first(h) && before(last + STAMP_JUMP / 2, bpf_ntohl(h->tcp.echo));
}

// Notes the client's time stamp, and whether it has the last reply.
static __always_inline void note_acknowledgement(struct connection *c, const struct headers *h)
{
	if (has_stamps_first(h))
		c->echo = h->tcp.stamp;
	__u32 reply_end = c->reply_at + c->reply_len;
	if (h->tcp.flags & ACK && bpf_ntohl(h->tcp.ack) - reply_end <= c->sent + c->more_out - reply_end)
		c->state &= ~PENDING;
}

// Follows a segment from the client to the socket.
__noinline int follow_client(struct connection *c, struct headers *h, __u32 len, struct numbers *to)
{
	if (!c || !h || !to)
		return UNCHANGED;
	__u32 seq = bpf_ntohl(h->tcp.seq), ack = bpf_ntohl(h->tcp.ack);
	*to = (struct numbers){ seq - c->more_in, ack - c->more_out, -c->more_out, 0 };
	if (c->state & TRANSLATED && echoes_jump(h, c->stamp)) {
		c->state |= CLIENT_JUMPED;
		to->more_echo = -STAMP_JUMP;
	}
	if (c->state & PENDING) {
		// The socket's numbers have no room for the reply: its beginning and its end are one place.
		if (ack - c->reply_at < c->reply_len)
			to->ack = c->reply_at + c->reply_len - c->more_out;
		// A client that has forgotten the connection takes the number of its reset from an acknowledgement that was held back.
		if (h->tcp.flags & RST && seq == c->request_at)
			to->seq = c->received;
	}
	if (h->tcp.flags & RST && to->seq == c->received)
		c->state |= CLIENT_RESET;
	if (h->tcp.flags & FIN)
		c->state |= CLIENT_CLOSED;
	if (h->ip.frag_off & MORE_FRAGMENTS)
		c->state |= UNSURE;
	if (len)
		note_received(c, to->seq + len);
	if (h->tcp.flags & ACK && to->ack == c->sent)
		c->acknowledged = to->ack;
	return c->state & TRANSLATED ? TRANSLATE : UNCHANGED;
}

// Finds the numbers of the socket's first bytes. The socket may be changing, so two segments must give the same result.
static __always_inline void measure(struct __sk_buff *skb, struct connection *c)
{
	struct bpf_sock *socket = skb->sk;
	if (!socket || bpf_get_socket_cookie(skb) != c->cookie)
		return;
	struct bpf_tcp_sock *tcp = bpf_tcp_sock(socket);
	if (!tcp)
		return;
	__u64 bytes_received = READ_ONCE(tcp->bytes_received), bytes_acked = READ_ONCE(tcp->bytes_acked);
	__u32 first_in = tcp->rcv_nxt - bytes_received, first_out = tcp->snd_una - bytes_acked;
	if (first_in == c->first_in && first_out == c->first_out)
		c->state |= MEASURED;
	c->first_in = first_in;
	c->first_out = first_out;
}

// Takes over the socket's segment size, which follows the path MTU.
static __always_inline void follow_mss(struct __sk_buff *skb, struct connection *c)
{
	struct bpf_sock *socket = skb->sk;
	struct bpf_tcp_sock *tcp = socket ? bpf_tcp_sock(socket) : 0;
	if (tcp)
		lower_mss(c, tcp->mss_cache);
}

// Notes how far the socket has sent, and what its segments look like.
__noinline int note_sent(struct connection *c, struct headers *h, __u32 len)
{
	if (!c || !h)
		return 0;
	__u32 end = bpf_ntohl(h->tcp.seq) + len, stamp = bpf_ntohl(h->tcp.stamp);
	if (!(c->state & HAS_SENT) || before(c->sent, end))
		c->sent = end;
	c->state |= HAS_SENT;
	if (!has_stamps_first(h))
		return 0;
	// The client would drop replies with the time stamp of a segment that was overtaken.
	if (c->sent_time && c->stamp - stamp - 1 < MAX_OVERTAKEN)
		return 0;
	c->stamp = stamp;
	c->sent_time = bpf_ktime_get_coarse_ns();
	__builtin_memcpy(c->ethernet, h->ethernet, sizeof c->ethernet);
	c->window = h->tcp.window;
	c->tos = h->ip.tos & ~ECN;
	c->ttl = h->ip.ttl;
	if ((c->state & (MEASURED | HAS_RECEIVED | TRANSLATED)) == (MEASURED | HAS_RECEIVED)) {
		struct seat *seat = entry(&seats, c->seat);
		if (seat && seat->scope)
			c->state |= TRANSLATED;
	}
	// After the jump the socket takes no segment from before the tracking. Without selective acknowledgements, it has nothing beyond what it
	// acknowledges.
	if ((c->state & (CLIENT_JUMPED | READY)) == CLIENT_JUMPED && has_only_stamps(h) && echoes_jump(h, bpf_ntohl(c->echo))) {
		note_received(c, bpf_ntohl(h->tcp.ack));
		c->state |= READY;
	}
	return 0;
}

// Follows a segment from the socket to the client.
static __always_inline enum verdict follow_socket(struct connection *c, struct headers *h, __u32 len, struct numbers *to)
{
	if (h->tcp.flags & SYN) {
		c->state |= GONE;
		return UNCHANGED;
	}
	if (h->tcp.flags & FIN)
		c->state |= SERVER_CLOSED, len++;
	if (h->tcp.flags & RST)
		c->state |= SERVER_RESET;
	else
		note_sent(c, h, len);
	__u32 seq = bpf_ntohl(h->tcp.seq);
	*to = (struct numbers){ seq + c->more_out, bpf_ntohl(h->tcp.ack) + c->more_in, c->more_in, 0 };
	if (echoes_jump(h, bpf_ntohl(c->echo)))
		to->more_echo = -STAMP_JUMP;
	// The socket waits for an acknowledgement of this, even if one has passed before.
	if (len)
		c->acknowledged = seq;
	if (c->state & PENDING) {
		// The client has these bytes already, and would take them for the reply. Before the reply they only make it acknowledge again.
		if (len && before(to->seq, c->reply_at + c->reply_len)) {
			count(OLD_DATA);
			to->seq = c->reply_at - len;
		}
		// A lost reply is sent again only if the client repeats its request. So only the reply may acknowledge the request.
		to->ack = c->request_at;
	}
	return c->state & TRANSLATED ? TRANSLATE : UNCHANGED;
}

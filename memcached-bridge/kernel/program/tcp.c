// Answers gets of hot keys on TCP connections before the kernel's TCP sees them. The crate's README has the rules.

#include <linux/pkt_cls.h>

#include "answer.h"

// Lets the next program or filter of the hook decide.
#define NEXT TC_ACT_UNSPEC

// Returns true if a TCP segment's client port belongs to no tracked connection. The caller can then pass it on without copying its headers.
// Returns false for short frames, other protocols, and frames with IP options.
static __always_inline bool is_untracked(void *data, void *end, const bool is_from_client)
{
	struct iphdr *ip = data + ETH_HLEN;
	struct tcp *tcp = data + TCP_AT;
	if ((void *)tcp + BARE_TCP > end || ip->protocol != IPPROTO_TCP || ip->ihl != 5)
		return false;
	__u16 port = bpf_ntohs(is_from_client ? tcp->source : tcp->dest);
	__u64 *marks = entry(&ports, port / 64);
	return !marks || !(*marks >> port % 64 & 1);
}

static __always_inline struct connection *find(struct flow flow, __u32 interface)
{
	struct connection *c = bpf_map_lookup_elem(&connections, &flow);
	return c && c->interface == interface && !(c->state & GONE) ? c : 0;
}

static __always_inline struct flow from_client(const struct headers *h)
{
	return (struct flow){ h->ip.saddr, h->ip.daddr, h->tcp.source, h->tcp.dest };
}

static __always_inline int no_buffer(int drop)
{
	count(DROP_NO_BUFFER);
	return drop;
}

static __always_inline int pass(struct __sk_buff *skb, enum verdict verdict, struct headers *h, struct numbers *to)
{
	return verdict == UNCHANGED || translate(skb, h, to) ? NEXT : no_buffer(TC_ACT_SHOT);
}

static __always_inline int answer_in_driver(struct xdp_md *frame, struct connection *c, struct headers *request, __u32 frame_len)
{
	note_acknowledgement(c, request);
	// Only TC can make two frames of one.
	if (socket_needs_segment(c) || !prepare(frame, true, c, request, data_len(request, frame_len)))
		return XDP_PASS;
	// The buffer of a virtual interface may end where the frame does.
	int longer = HEADERS + c->reply_len - frame_len;
	if (bpf_xdp_adjust_tail(frame, longer) && bpf_xdp_adjust_head(frame, -longer))
		return XDP_PASS;
	commit(c, request);
	count(ANSWERED_XDP);
	struct headers reply;
	make_headers(c, request, &reply, 0, c->reply_len);
	reply.tcp.check = ~fold(pseudo_sum(&reply) + sum_of(&reply.tcp, sizeof reply.tcp) + c->reply_sum);
	void *data = (void *)(long)frame->data;
	if (data + HEADERS > (void *)(long)frame->data_end)
		return no_buffer(XDP_DROP);
	copy_headers(data, reply.ethernet);
	return write_reply(frame, true, c) ? XDP_TX : no_buffer(XDP_DROP);
}

SEC("xdp") int smartswitch_xdp(struct xdp_md *frame)
{
	void *data = (void *)(long)frame->data, *end = (void *)(long)frame->data_end;
	if (is_untracked(data, end, true) || data + HEADERS > end)
		return XDP_PASS;
	struct headers h = {};
	copy_headers(h.ethernet, data);
	if (!is_tcp(&h) || !is_plain(&h))
		return XDP_PASS;
	struct connection *c = find(from_client(&h), frame->ingress_ifindex);
	if (!c || !try_lock(c))
		return XDP_PASS;
	int action = answer_in_driver(frame, c, &h, end - data);
	unlock(c);
	return action;
}

// Turns a request into the last reply. Returns whether it could.
__noinline int turn_into_reply(struct __sk_buff *skb, struct connection *c, struct headers *request)
{
	if (!c || !request)
		return false;
	struct headers reply;
	make_headers(c, request, &reply, 0, c->reply_len);
	return !bpf_skb_change_tail(skb, HEADERS + c->reply_len, 0) && write_reply(skb, false, c) && write_headers(skb, &reply, c->reply_sum);
}

// Turns a repeated request into the first piece of the last reply that the client lacks. Returns whether it could.
__noinline int turn_into_piece(struct __sk_buff *skb, struct connection *c, struct headers *request)
{
	if (!c || !request)
		return false;
	__u32 received = bpf_ntohl(request->tcp.ack) - c->reply_at;
	__u64 end = c->reply_len;
	__u64 at = received < end ? received / PIECE * PIECE : 0;
	__u64 last = (end - at < PIECE ? end - at : PIECE) - 1;
	// The checksum takes whole words.
	__u64 padded = (last | 3) + 1;
	set_reply_word(c, end, 0);
	barrier_var(at);
	barrier_var(last);
	barrier_var(padded);
	if (at > 2 * PIECE || last >= PIECE || padded > PIECE)
		return false;
	barrier_var(at);
	barrier_var(last);
	barrier_var(padded);
	__u32 sum = bpf_csum_diff(0, 0, (__be32 *)(c->reply + at), padded, 0);
	if (bpf_skb_change_tail(skb, HEADERS + last + 1, 0) || bpf_skb_store_bytes(skb, HEADERS, c->reply + at, last + 1, 0))
		return false;
	struct headers reply;
	make_headers(c, request, &reply, at, last + 1);
	return write_headers(skb, &reply, sum);
}

// Sends the reply in `skb`, and gives the socket the request without its data.
static __always_inline int send_and_acknowledge(struct __sk_buff *skb, struct headers *request, struct numbers *to)
{
	bpf_clone_redirect(skb, skb->ifindex, 0);
	set_data_len(request, 0);
	if (bpf_skb_change_tail(skb, HEADERS, 0) || !write_headers(skb, request, 0) || !read_headers(skb, request))
		return no_buffer(TC_ACT_SHOT);
	return pass(skb, TRANSLATE, request, to);
}

// Translates the segment that a router quotes when it cannot deliver it. The socket ignores errors about numbers that it has not sent.
static __always_inline void translate_error(struct __sk_buff *skb)
{
	enum { UNREACHABLE = 3, TOO_LONG = 4 };
	struct error {
		__u8 type, code;
		__be16 check, unused, mtu;
		struct iphdr ip;
		__be16 source, dest;
		__be32 seq;
	} e;
	if (bpf_skb_load_bytes(skb, TCP_AT, &e, sizeof e) || e.type != UNREACHABLE || e.ip.ihl != 5 || e.ip.protocol != IPPROTO_TCP)
		return;
	struct connection *c = find((struct flow){ e.ip.daddr, e.ip.saddr, e.dest, e.source }, skb->ifindex);
	if (!c)
		return;
	if (e.code == TOO_LONG)
		lower_mss(c, PIECE);
	add_to_number(skb, TCP_AT + offsetof(struct error, seq), -c->more_out, TCP_AT + offsetof(struct error, check));
}

SEC("classifier") int smartswitch_in(struct __sk_buff *skb)
{
	if (is_untracked((void *)(long)skb->data, (void *)(long)skb->data_end, true))
		return NEXT;
	struct headers h = {};
	if (!read_headers(skb, &h)) {
		if (h.ip.protocol == IPPROTO_ICMP && h.ip.ihl == 5 && !(h.ip.frag_off & FRAGMENT_OFFSET))
			translate_error(skb);
		return NEXT;
	}
	struct connection *c = find(from_client(&h), skb->ifindex);
	if (!c || h.tcp.flags & SYN)
		return NEXT;
	count_segment(c, true);
	if (!lock(c))
		return TC_ACT_SHOT;
	__u32 len = data_len(&h, skb->len);
	struct numbers to = { c->received, c->sent, 0, -STAMP_JUMP };
	bool tells_socket = false;
	note_acknowledgement(c, &h);
	if (is_repeated(c, &h, len)) {
		// A large reply is lost for the second time. The path may drop it without an ICMP error.
		if (c->state & PROBED && c->reply_len > PIECE)
			lower_mss(c, PIECE);
		tells_socket = probe_socket(c, &h, &to);
		count(REPEATED);
	} else if (prepare(skb, false, c, &h, len)) {
		tells_socket = socket_needs_segment(c);
		c->acknowledged = c->sent;
		commit(c, &h);
		count(ANSWERED_TC);
	} else {
		enum verdict verdict = follow_client(c, &h, len, &to);
		unlock(c);
		return pass(skb, verdict, &h, &to);
	}
	bool is_reply = c->reply_len > c->mss ? turn_into_piece(skb, c, &h) : turn_into_reply(skb, c, &h);
	unlock(c);
	if (!is_reply)
		return no_buffer(TC_ACT_SHOT);
	return tells_socket ? send_and_acknowledge(skb, &h, &to) : bpf_redirect(skb->ifindex, 0);
}

SEC("classifier") int smartswitch_out(struct __sk_buff *skb)
{
	// A frame that came in by an interface is forwarded, or is a reply of the program above.
	if (skb->ingress_ifindex || is_untracked((void *)(long)skb->data, (void *)(long)skb->data_end, false))
		return NEXT;
	struct headers h = {};
	if (!read_headers(skb, &h))
		return NEXT;
	struct connection *c = find((struct flow){ h.ip.daddr, h.ip.saddr, h.tcp.dest, h.tcp.source }, skb->ifindex);
	if (!c)
		return NEXT;
	count_segment(c, false);
	if (!lock(c))
		return TC_ACT_SHOT;
	if (!(c->state & MEASURED))
		measure(skb, c);
	follow_mss(skb, c);
	struct numbers to = {};
	enum verdict verdict = follow_socket(c, &h, data_len(&h, skb->len), &to);
	unlock(c);
	return pass(skb, verdict, &h, &to);
}

char LICENSE[] SEC("license") = "Apache-2.0";

// The program for ports of `net_af_xdp`. It handles gets, lets the servers' replies pass, and gives all other frames to the port's worker.

#pragma once

#include "get.h"

// Seconds after which the worker looks for a silent station.
#define FRESH 1
// Ethernet with a tag, IPv4, UDP, and the frame of memcached.
#define HEADERS 54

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

// Turns a get into its reply. `payload` is where the UDP payload begins.
static __always_inline int answer(struct xdp_md *ctx, const struct pool *pool, struct value *value, __u64 version, __u32 payload,
				  __u64 bytes, __u32 port_number)
{
	__u32 len = value->reply_len;
	__u64 sum = value->sum;
	if (!is_length(&len, MAX_REPLY))
		return -1;
	// The buffer of a virtual interface ends where the packet does, but has 200 bytes before it. So the packet may have to begin earlier.
	__s32 longer = payload + FRAME_LEN + len - bytes;
	if (bpf_xdp_adjust_tail(ctx, longer)) {
		unsigned char headers[HEADERS];
		if (bpf_xdp_load_bytes(ctx, 0, headers, HEADERS) || bpf_xdp_adjust_head(ctx, -longer))
			return -1;
		if (bpf_xdp_store_bytes(ctx, 0, headers, HEADERS))
			return XDP_DROP;
	}
	if (bpf_xdp_store_bytes(ctx, payload + FRAME_LEN, value->reply, len))
		return XDP_DROP;
	if (!confirm_copy(pool, value, version))
		return XDP_DROP;

	void *data = (void *)(long)ctx->data, *end = (void *)(long)ctx->data_end;
	struct iphdr *ip = data + (payload == 42 ? 14 : 18);
	struct udphdr *udp = (void *)(ip + 1);
	if ((void *)(udp + 1) + FRAME_LEN > end)
		return XDP_DROP;
	sum += sum_of_headers(udp, len);
	__u16 check = ~fold(sum + turn_around(data, ip, len, sum));
	udp->check = check ? check : 0xffff;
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

	struct iphdr *ip = after;
	struct udphdr *udp = (void *)(ip + 1);
	unsigned char *payload = (void *)(udp + 1);
	if (type != bpf_htons(ETH_P_IP) || (void *)(payload + MIN_PAYLOAD) > end || !is_plain_datagram(ip))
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
	__u64 bytes = end - data;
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
			if (!(is_value || is_end) || now - read_word(CLOCK) < read_word(pool->epochs + VALUES_OF_WRITES))
				return to_worker(ctx, source);
		}
		verdict = redirect(station, station_key(eth->h_dest, vlan), now, bytes, false);
		return verdict < 0 ? to_worker(ctx, source) : verdict;
	}

	struct key key = {};
	__u32 start = (void *)payload - data;
	__u32 len;
	if (!is_get(pool, ip, end, &len) || bpf_xdp_load_bytes(ctx, start + KEY_OFFSET, &key, len))
		return to_worker(ctx, source);
	struct decision decision = {};
	enum action action = decide(pool, &key, len, ctx->rx_queue_index, now, (__u16 *)(payload + 6), &decision);
	if (action == TO_WORKER)
		return to_worker(ctx, source);
	if (action == ANSWER) {
		verdict = answer(ctx, pool, decision.value, decision.version, start, bytes, station->port);
		return verdict < 0 ? to_worker(ctx, source) : verdict;
	}
	// A frame for another station was flooded to this port, and must not go back out. See `hairpin.rs`.
	__u64 node = read_word(pool->state + NODE_STATION);
	verdict = redirect(station, decision.station, now, bytes, station_key(eth->h_dest, vlan) == node);
	if (verdict < 0)
		return to_worker(ctx, source);
	set_station(eth->h_dest, decision.station);
	if (verdict == XDP_TX)
		set_station(eth->h_source, node);
	count_redirect(pool, decision.server, verdict == XDP_TX);
	return verdict;
}

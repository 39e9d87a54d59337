// The TC programs of a node beside the kernel. They send the worker the few datagrams that it wants, and leave all else to the kernel.
//
//   port ──► from_port ──► the bridge ──► to_host ──► the host's sockets
//              │   ▲          ▲              │
//     datagrams│   │ those    │ the node's   │ named datagrams that the
//   of a filter▼   │ that pass│ own frames   ▼ fast path does not handle
//              the worker, behind a veth (from_worker)
//
// Without a bridge, `from_port` and `to_host` run on the same interface. During an upgrade, the programs of two processes run side by side.
// Those of a process that is not active leave each frame alone.
//
// The node writes the maps: see `src/beside.rs`, which has the same layouts.

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <linux/in.h>
#include <linux/in6.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/pkt_cls.h>
#include <linux/udp.h>
#include <stdbool.h>

#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

// A worker that has been silent for this long gets no more datagrams.
#define HEARTBEAT_TIMEOUT_NS 1000000000ull
// The later fragments of a datagram follow its first one for this long. A worker waits as long for them.
#define FRAGMENT_TIMEOUT_NS 500000000ull
// Maximum number of datagrams in fragments whose receiver is remembered. The oldest makes room.
#define MAX_DATAGRAMS 4096
// In `struct port`: the filters of this port apply to all receivers.
#define ANY_RECEIVER (~0ull)
// The flag "more fragments" and the fragment offset of an IPv4 header.
#define FRAGMENT_BITS 0x3fff
// The fragment offset of an IPv4 header.
#define IPV4_OFFSET_BITS 0x1fff
// The fragment offset of an IPv6 fragment header.
#define IPV6_OFFSET_BITS 0xfff8
// Maximum number of IPv6 headers that are followed after the fixed one, with that of UDP. A worker has the same limit.
#define MAX_IPV6_HEADERS 8
// The VLAN id in a tag.
#define VLAN_BITS 0xfff
// The offset of the sender's MAC address in an ARP frame.
#define ARP_SENDER_OFFSET (ETH_HLEN + 8)

struct state {
	// The time of the worker's last tick, by the kernel's coarse clock.
	__u64 heartbeat;
	// The index of the interface that leads to the worker. 0 while the worker's port is closed.
	__u64 veth;
	// Whether this process serves. It does not before an old one has handed over, or after its own stop.
	__u64 is_active;
	// The index of the interface that has the node's address.
	__u64 interface;
	// The length of the longest frame that the worker takes.
	__u64 max_len;
	// The worker has a fixed MAC address, and that of the interface may change. So the programs translate between the two.
	unsigned char worker_mac[8];
	unsigned char interface_mac[8];
	// A random number that only tickets have. It never leaves the host.
	__u64 secret;
	// The mark of a datagram that has passed the filters, and enters its port for the second time. Two processes have different marks.
	__u64 mark;
	// A filter's datagrams pass unfiltered while this many frames wait for the worker.
	__u64 max_backlog;
	// The number of frames that the programs have sent to the worker.
	__u64 diverted;
	// The number of diverted frames that wait no more, because the worker has received them or they were lost. The worker writes it.
	__u64 settled;
	// Counters.
	__u64 unfiltered;
	__u64 unserved;
	__u64 dropped;
};

// Selects named datagrams. A source of 0 matches any source. Fragments after the first have the port 0.
struct flow {
	__be32 source;
	__be32 destination;
	__be16 port;
	// Whether the packet is a fragment, or has IP options.
	__u16 is_irregular;
};

// Identifies the fragments of one UDP datagram.
struct datagram {
	__be32 source;
	__be32 destination;
	__u32 id;
};

// What the first fragment of a datagram has shown.
struct first_fragment {
	// The time of its arrival, by the kernel's coarse clock.
	__u64 arrived;
	__u64 is_named;
};

// The filters of a UDP port. `fabric/switch/src/beside/filtered.rs` has the same layout.
struct port {
	// The address of the receiver whose datagrams are filtered. 0 if the port has no filter.
	__u64 receiver;
	// Counters of the datagrams that have passed without the worker. The node resets them when it reads them.
	__u64 fragmented;
	__u64 ipv6;
	__u64 bypassed;
};

// The beginning of an IPv6 extension header.
struct extension {
	__u8 next_header;
	// The header's length in units of eight bytes, without the first eight. A fragment header has none.
	__u8 len;
	// Only a fragment header has this field.
	__be16 fragment_offset;
};

// Follows a filter's datagram on its way to the worker and back. To IP it is padding.
struct ticket {
	__u64 secret;
	// The index of the interface at which the datagram arrived.
	__u32 port;
	// Makes the ticket's Internet checksum zero. The kernel may still have to compute the datagram's checksum, over the whole frame.
	__u32 balance;
};

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct state);
} state SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 1);
	__type(key, struct flow);
	__type(value, __u8);
} named SEC(".maps");

// The recent datagrams that came in fragments to an address at which the worker takes fragments.
struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, MAX_DATAGRAMS);
	__type(key, struct datagram);
	__type(value, struct first_fragment);
} datagrams SEC(".maps");

// Has an entry for each UDP port.
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 65536);
	__type(key, __u32);
	__type(value, struct port);
} ports SEC(".maps");

// The program that handles named datagrams without the worker, if there is one. It calls `to_worker` for the others.
struct {
	__uint(type, BPF_MAP_TYPE_PROG_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, __u32);
} fast_path SEC(".maps");

static __always_inline struct state *read_state(void)
{
	__u32 zero = 0;
	return bpf_map_lookup_elem(&state, &zero);
}

// Returns whether a frame has UDP over IPv4, and reads its flow.
static __always_inline bool read_flow(struct __sk_buff *skb, struct flow *flow)
{
	struct iphdr ip;
	if (skb->protocol != bpf_htons(ETH_P_IP) || bpf_skb_load_bytes(skb, ETH_HLEN, &ip, sizeof ip) || ip.protocol != IPPROTO_UDP)
		return false;
	*flow = (struct flow){ .source = ip.saddr, .destination = ip.daddr };
	flow->is_irregular = ip.ihl != sizeof ip / 4 || ip.frag_off & bpf_htons(FRAGMENT_BITS);
	if (ip.frag_off & bpf_htons(IPV4_OFFSET_BITS))
		return true;
	return !bpf_skb_load_bytes(skb, ETH_HLEN + ip.ihl * 4 + sizeof flow->port, &flow->port, sizeof flow->port);
}

static __always_inline bool is_named(const struct flow *flow)
{
	struct flow from_anybody = { .destination = flow->destination, .port = flow->port, .is_irregular = flow->is_irregular };
	return bpf_map_lookup_elem(&named, &from_anybody) || bpf_map_lookup_elem(&named, flow);
}

// Who gets a packet. A fragment that overtakes the first one of its datagram goes to both, and the wrong one discards it after a timeout.
enum receiver { HOST, WORKER, BOTH };

// Returns the receiver of a fragment, or of a datagram with IP options. The port in the first fragment decides for the others.
static __always_inline enum receiver receiver_of_irregular(struct __sk_buff *skb, const struct flow *flow)
{
	struct flow later_fragments = { .destination = flow->destination, .is_irregular = true };
	struct iphdr ip;
	if (!bpf_map_lookup_elem(&named, &later_fragments) || bpf_skb_load_bytes(skb, ETH_HLEN, &ip, sizeof ip))
		return HOST;
	struct datagram datagram = { ip.saddr, ip.daddr, ip.id };
	__u64 now = bpf_ktime_get_coarse_ns();
	if (ip.frag_off & bpf_htons(IPV4_OFFSET_BITS)) {
		struct first_fragment *first = bpf_map_lookup_elem(&datagrams, &datagram);
		if (!first || now > first->arrived + FRAGMENT_TIMEOUT_NS)
			return BOTH;
		return first->is_named ? WORKER : HOST;
	}
	struct first_fragment first = { now, flow->port && is_named(flow) };
	if (ip.frag_off & bpf_htons(FRAGMENT_BITS))
		bpf_map_update_elem(&datagrams, &datagram, &first, BPF_ANY);
	return first.is_named ? WORKER : HOST;
}

// Returns the entry of a UDP port, if that port has a filter.
static __always_inline struct port *find_port(__be16 number)
{
	__u32 index = bpf_ntohs(number);
	struct port *port = bpf_map_lookup_elem(&ports, &index);
	return port && port->receiver ? port : NULL;
}

// Returns the entry of the destination port in the UDP header at `offset`, if that port has a filter.
static __always_inline struct port *find_port_at(struct __sk_buff *skb, __u32 offset)
{
	struct udphdr udp;
	return bpf_skb_load_bytes(skb, offset, &udp, sizeof udp) ? NULL : find_port(udp.dest);
}

static __always_inline bool filters_receiver(const struct port *port, __be32 address)
{
	__u64 receiver = *(volatile __u64 *)&port->receiver;
	return receiver == ANY_RECEIVER || receiver == bpf_ntohl(address);
}

// Returns the number of datagrams in a packet. With segmentation offload there are several.
static __always_inline __u32 count_datagrams(struct __sk_buff *skb)
{
	__u32 segments = skb->gso_segs;
	return segments ? segments : 1;
}

// Counts a first fragment, or a datagram with IP options, if a filter has its port and its receiver.
static __always_inline void count_irregular_ipv4(struct __sk_buff *skb)
{
	struct iphdr ip;
	if (bpf_skb_load_bytes(skb, ETH_HLEN, &ip, sizeof ip) || ip.frag_off & bpf_htons(IPV4_OFFSET_BITS))
		return;
	struct port *port = find_port_at(skb, ETH_HLEN + ip.ihl * 4);
	if (!port || !filters_receiver(port, ip.daddr))
		return;
	if (ip.frag_off & bpf_htons(FRAGMENT_BITS))
		__sync_fetch_and_add(&port->fragmented, 1);
	else
		__sync_fetch_and_add(&port->bypassed, count_datagrams(skb));
}

// Counts a UDP datagram over IPv6, or its first fragment, if a filter has its port.
static __always_inline void count_ipv6(struct __sk_buff *skb)
{
	struct ipv6hdr ip;
	if (bpf_skb_load_bytes(skb, ETH_HLEN, &ip, sizeof ip))
		return;
	__u8 header = ip.nexthdr;
	__u32 offset = ETH_HLEN + sizeof ip;
	for (int followed = 1; followed < MAX_IPV6_HEADERS && header != IPPROTO_UDP; followed++) {
		bool is_fragment = header == IPPROTO_FRAGMENT;
		if (!is_fragment && header != IPPROTO_HOPOPTS && header != IPPROTO_ROUTING && header != IPPROTO_DSTOPTS)
			return;
		struct extension extension;
		if (bpf_skb_load_bytes(skb, offset, &extension, sizeof extension))
			return;
		if (is_fragment && extension.fragment_offset & bpf_htons(IPV6_OFFSET_BITS))
			return;
		header = extension.next_header;
		offset += is_fragment ? 8 : 8 + extension.len * 8;
	}
	struct port *port = header == IPPROTO_UDP ? find_port_at(skb, offset) : NULL;
	if (port)
		__sync_fetch_and_add(&port->ipv6, count_datagrams(skb));
}

static __always_inline bool worker_runs(const struct state *state)
{
	// The heartbeat is read before the clock, so that it is never the later of the two.
	__u64 heartbeat = *(volatile __u64 *)&state->heartbeat;
	return state->veth && bpf_ktime_get_coarse_ns() - heartbeat < HEARTBEAT_TIMEOUT_NS;
}

static __always_inline bool is_queue_full(const struct state *state)
{
	// The difference is signed, because a CPU may see the worker's count before the frames that it includes.
	__s64 backlog = *(volatile __u64 *)&state->diverted - *(volatile __u64 *)&state->settled;
	return backlog >= (__s64)state->max_backlog;
}

// Every frame for the worker takes this path, so that the backlog includes it.
static __always_inline int divert(struct __sk_buff *skb, struct state *state)
{
	__sync_fetch_and_add(&state->diverted, count_datagrams(skb));
	return bpf_redirect(state->veth, 0);
}

// Returns whether the bridge, its firewall or a qdisc may need more of a frame than comes back from the worker. Only the frame's bytes
// and its 802.1Q tag do.
static __always_inline bool has_metadata(struct __sk_buff *skb)
{
	if (skb->mark || skb->priority || (skb->vlan_present && skb->vlan_proto != bpf_htons(ETH_P_8021Q)))
		return true;
	struct bpf_tunnel_key key;
	return !bpf_skb_get_tunnel_key(skb, &key, sizeof key, 0) || !bpf_skb_get_tunnel_key(skb, &key, sizeof key, BPF_F_TUNINFO_IPV6);
}

// Returns whether the ticket was appended. Otherwise the frame is unchanged.
static __always_inline bool append_ticket(struct __sk_buff *skb, __u64 secret)
{
	struct ticket ticket = { .secret = secret, .port = skb->ifindex };
	__u64 sum = (secret >> 32) + (__u32)secret + ticket.port;
	sum = (sum >> 32) + (__u32)sum;
	sum = (sum >> 32) + (__u32)sum;
	ticket.balance = ~sum;
	__u32 len = skb->len;
	if (bpf_skb_change_tail(skb, len + sizeof ticket, 0))
		return false;
	// This cannot fail: the frame has just become linear and writable.
	bpf_skb_store_bytes(skb, len, &ticket, sizeof ticket, 0);
	return true;
}

// Runs at the ingress of each port of the bridge, or of the node's interface, while the node has a filter.
SEC("classifier") int from_port(struct __sk_buff *skb)
{
	struct state *state = read_state();
	if (!state)
		return TC_ACT_UNSPEC;
	if (skb->mark == state->mark) {
		skb->mark = 0;
		return TC_ACT_UNSPEC;
	}
	if (!state->is_active)
		return TC_ACT_UNSPEC;
	if (skb->protocol == bpf_htons(ETH_P_IPV6)) {
		count_ipv6(skb);
		return TC_ACT_UNSPEC;
	}
	struct flow flow;
	if (!read_flow(skb, &flow))
		return TC_ACT_UNSPEC;
	if (flow.is_irregular) {
		// The worker gets the fragments that are named, and counts them itself.
		if (!is_named(&flow))
			count_irregular_ipv4(skb);
		return TC_ACT_UNSPEC;
	}
	struct port *port = find_port(flow.port);
	// The worker would forward a named datagram with its ticket.
	if (!port || !filters_receiver(port, flow.destination) || is_named(&flow))
		return TC_ACT_UNSPEC;
	// A packet with `gso_size` holds several datagrams.
	bool fits = !skb->gso_size && skb->len <= state->max_len;
	if (!worker_runs(state) || is_queue_full(state) || !fits || has_metadata(skb) || !append_ticket(skb, state->secret)) {
		__u32 datagrams = count_datagrams(skb);
		__sync_fetch_and_add(&state->unfiltered, datagrams);
		__sync_fetch_and_add(&port->bypassed, datagrams);
		return TC_ACT_UNSPEC;
	}
	return divert(skb, state);
}

static __always_inline int leave_unserved(struct state *state)
{
	__sync_fetch_and_add(&state->unserved, 1);
	return TC_ACT_UNSPEC;
}

static __always_inline int divert_named(struct __sk_buff *skb, struct state *state)
{
	if (bpf_skb_store_bytes(skb, 0, state->worker_mac, ETH_ALEN, 0))
		return leave_unserved(state);
	return divert(skb, state);
}

// Sends the worker a copy of a fragment, and leaves the fragment itself to the host.
static __always_inline int copy_to_worker(struct __sk_buff *skb, struct state *state)
{
	unsigned char destination[ETH_ALEN];
	if (bpf_skb_load_bytes(skb, 0, destination, ETH_ALEN) || bpf_skb_store_bytes(skb, 0, state->worker_mac, ETH_ALEN, 0))
		return leave_unserved(state);
	__sync_fetch_and_add(&state->diverted, 1);
	bpf_clone_redirect(skb, state->veth, 0);
	bpf_skb_store_bytes(skb, 0, destination, ETH_ALEN, 0);
	return TC_ACT_UNSPEC;
}

// Runs at the ingress of the interface that has the node's address.
SEC("classifier") int to_host(struct __sk_buff *skb)
{
	// An interface also gets flooded frames of other hosts. Tagged frames belong to its VLAN interfaces.
	if (skb->pkt_type != PACKET_HOST || (skb->vlan_present && skb->vlan_tci & VLAN_BITS))
		return TC_ACT_UNSPEC;
	struct flow flow;
	if (!read_flow(skb, &flow))
		return TC_ACT_UNSPEC;
	enum receiver receiver = flow.is_irregular ? receiver_of_irregular(skb, &flow) : is_named(&flow) ? WORKER : HOST;
	if (receiver == HOST)
		return TC_ACT_UNSPEC;
	struct state *state = read_state();
	if (!state || !state->is_active)
		return TC_ACT_UNSPEC;
	// The kernel splits a packet with `gso_size` into its datagrams on the way to the worker.
	bool fits = skb->gso_size || skb->len <= state->max_len;
	if (!worker_runs(state) || !fits)
		return leave_unserved(state);
	if (receiver == BOTH)
		return copy_to_worker(skb, state);
	// This returns only if there is no fast path.
	bpf_tail_call(skb, &fast_path, 0);
	return divert_named(skb, state);
}

// Gets the named datagrams that the fast path leaves to the worker.
SEC("classifier") int to_worker(struct __sk_buff *skb)
{
	struct state *state = read_state();
	return state ? divert_named(skb, state) : TC_ACT_UNSPEC;
}

static __always_inline int drop(struct state *state)
{
	__sync_fetch_and_add(&state->dropped, 1);
	return TC_ACT_SHOT;
}

// Sends a frame of the node through its interface, as the host's own.
static __always_inline int send_own(struct __sk_buff *skb, struct state *state)
{
	if (!state->interface || bpf_skb_store_bytes(skb, ETH_ALEN, state->interface_mac, ETH_ALEN, 0))
		return drop(state);
	if (skb->protocol == bpf_htons(ETH_P_ARP) && bpf_skb_store_bytes(skb, ARP_SENDER_OFFSET, state->interface_mac, ETH_ALEN, 0))
		return drop(state);
	return bpf_redirect(state->interface, 0);
}

// Lets a datagram that has passed the filters enter its port again. So the bridge applies STP, VLANs and its firewall.
static __always_inline int return_to_port(struct __sk_buff *skb, struct state *state, __u32 port)
{
	if (bpf_skb_change_tail(skb, skb->len - sizeof(struct ticket), 0))
		return drop(state);
	skb->mark = state->mark;
	return bpf_redirect(port, BPF_F_INGRESS);
}

// Runs at the ingress of the veth's end in the kernel, which gets all that the worker sends.
SEC("classifier") int from_worker(struct __sk_buff *skb)
{
	struct state *state = read_state();
	__u64 source = 0;
	if (!state || bpf_skb_load_bytes(skb, ETH_ALEN, &source, ETH_ALEN))
		return TC_ACT_SHOT;
	// Any station can use the worker's source address. So only the ticket shows that a frame came from a port.
	struct ticket ticket;
	if (!bpf_skb_load_bytes(skb, skb->len - sizeof ticket, &ticket, sizeof ticket) && ticket.secret == state->secret)
		return return_to_port(skb, state, ticket.port);
	return source == *(__u64 *)state->worker_mac ? send_own(skb, state) : drop(state);
}

char LICENSE[] SEC("license") = "Apache-2.0";

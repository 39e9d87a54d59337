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
#include <linux/ip.h>
#include <linux/pkt_cls.h>
#include <stdbool.h>

#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

// A worker that has been silent for this long gets no more datagrams.
#define HEARTBEAT_TIMEOUT_NS 1000000000ull
// In `receivers`: the filters of this port apply to all receivers.
#define ANY_RECEIVER (~0ull)
// The flag "more fragments" and the fragment offset of an IPv4 header.
#define FRAGMENT_BITS 0x3fff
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
	// Counters.
	__u64 unfiltered;
	__u64 unserved;
	__u64 dropped;
};

// Selects named datagrams. A source of 0 matches any source. A port of 0 matches fragments and packets with IP options.
struct flow {
	__be32 source;
	__be32 destination;
	__be16 port;
	__u16 zero;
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

// For each UDP port, the address of the receiver whose datagrams are filtered. 0 if the port has no filter.
struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(map_flags, BPF_F_MMAPABLE);
	__uint(max_entries, 65536);
	__type(key, __u32);
	__type(value, __u64);
} receivers SEC(".maps");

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
	if (ip.ihl != sizeof ip / 4 || ip.frag_off & bpf_htons(FRAGMENT_BITS))
		return true;
	return !bpf_skb_load_bytes(skb, ETH_HLEN + sizeof ip + sizeof flow->port, &flow->port, sizeof flow->port);
}

static __always_inline bool is_named(const struct flow *flow)
{
	struct flow from_anybody = { .destination = flow->destination, .port = flow->port };
	return bpf_map_lookup_elem(&named, &from_anybody) || bpf_map_lookup_elem(&named, flow);
}

static __always_inline bool is_filtered(const struct flow *flow)
{
	__u32 port = bpf_ntohs(flow->port);
	__u64 *found = bpf_map_lookup_elem(&receivers, &port);
	__u64 receiver = found ? *(volatile __u64 *)found : 0;
	return receiver && (receiver == ANY_RECEIVER || receiver == bpf_ntohl(flow->destination));
}

static __always_inline bool worker_runs(const struct state *state)
{
	// The heartbeat is read before the clock, so that it is never the later of the two.
	__u64 heartbeat = *(volatile __u64 *)&state->heartbeat;
	return state->veth && bpf_ktime_get_coarse_ns() - heartbeat < HEARTBEAT_TIMEOUT_NS;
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
	struct flow flow;
	// The worker would forward a named datagram with its ticket.
	if (!state->is_active || !read_flow(skb, &flow) || !is_filtered(&flow) || is_named(&flow))
		return TC_ACT_UNSPEC;
	// A packet with `gso_size` holds several datagrams.
	bool fits = !skb->gso_size && skb->len <= state->max_len;
	if (!worker_runs(state) || !fits || has_metadata(skb) || !append_ticket(skb, state->secret)) {
		__sync_fetch_and_add(&state->unfiltered, 1);
		return TC_ACT_UNSPEC;
	}
	return bpf_redirect(state->veth, 0);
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
	return bpf_redirect(state->veth, 0);
}

// Runs at the ingress of the interface that has the node's address.
SEC("classifier") int to_host(struct __sk_buff *skb)
{
	// An interface also gets flooded frames of other hosts. Tagged frames belong to its VLAN interfaces.
	if (skb->pkt_type != PACKET_HOST || (skb->vlan_present && skb->vlan_tci & VLAN_BITS))
		return TC_ACT_UNSPEC;
	struct flow flow;
	if (!read_flow(skb, &flow) || !is_named(&flow))
		return TC_ACT_UNSPEC;
	struct state *state = read_state();
	if (!state || !state->is_active)
		return TC_ACT_UNSPEC;
	// The kernel splits a packet with `gso_size` into its datagrams on the way to the worker.
	bool fits = skb->gso_size || skb->len <= state->max_len;
	if (!worker_runs(state) || !fits)
		return leave_unserved(state);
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

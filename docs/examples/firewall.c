// A function for the switch: a firewall that drops TCP and UDP to one port, and sends everything else back. See docs/functions.md.
//
//   cc -std=gnu2x -O2 -o firewall firewall.c $(pkg-config --cflags --libs libdpdk)
//   ./firewall /run/smartswitch-vm/firewall.sock 23
//
// On Debian: apt install libdpdk-dev pkg-config

#include <rte_ethdev.h>
#include <rte_net.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#define BURST 64
#define TICKET 24     // The node's bytes at the end of each frame. They have to stay at its end.
#define BUFFER 10240  // Room for a jumbo frame.
#define PROBE 0x88b5  // The EtherType of the node's probes.

// Decides about one packet. Your own function goes here.
static bool may_pass(const struct rte_mbuf *packet, int closed_port) {
    if (rte_pktmbuf_mtod(packet, struct rte_ether_hdr *)->ether_type == htons(PROBE)) return true;

    struct rte_net_hdr_lens lengths;
    uint32_t transport = rte_net_get_ptype(packet, &lengths, RTE_PTYPE_ALL_MASK) & RTE_PTYPE_L4_MASK;
    // Fragments and unknown headers could hide the port. So this firewall is for rules with "tcp" or "udp".
    if (transport != RTE_PTYPE_L4_TCP && transport != RTE_PTYPE_L4_UDP) return false;

    // TCP and UDP both begin with the ports of the sender and the receiver.
    unsigned offset = lengths.l2_len + lengths.l3_len;
    if (offset + 4 + TICKET > packet->data_len) return false;
    return ntohs(rte_pktmbuf_mtod_offset(packet, uint16_t *, offset)[1]) != closed_port;
}

// Listens on the socket, waits for the node, and starts DPDK's port 0.
static void open_port(const char *socket) {
    struct stat old;
    if (lstat(socket, &old) == 0 && S_ISSOCK(old.st_mode)) unlink(socket);
    umask(007);  // The node connects as a member of the folder's group.

    char device[256];
    snprintf(device, sizeof device, "--vdev=net_virtio_user0,path=%s,server=1,queue_size=1024", socket);
    char *arguments[] = {"firewall", "--no-pci", "--no-huge", "--no-shconf", "--no-telemetry", "-m128", device};
    if (rte_eal_init(RTE_DIM(arguments), arguments) < 0) rte_exit(1, "DPDK does not start\n");

    struct rte_mempool *pool = rte_pktmbuf_pool_create("packets", 4095, 256, 0, BUFFER, SOCKET_ID_ANY);
    // With the interrupt for the link, the driver accepts a node that has started again.
    struct rte_eth_conf settings = {.intr_conf.lsc = 1};
    if (!pool || rte_eth_dev_configure(0, 1, 1, &settings) || rte_eth_rx_queue_setup(0, 0, 0, SOCKET_ID_ANY, NULL, pool) ||
        rte_eth_tx_queue_setup(0, 0, 0, SOCKET_ID_ANY, NULL) || rte_eth_dev_start(0))
        rte_exit(1, "cannot open %s\n", socket);
}

int main(int count, char **arguments) {
    int closed_port = count == 3 ? atoi(arguments[2]) : 0;
    if (closed_port < 1 || closed_port > 65535) {
        fputs("usage: firewall SOCKET PORT\n", stderr);
        return 2;
    }
    open_port(arguments[1]);
    for (;;) {
        struct rte_mbuf *packets[BURST];
        int received = rte_eth_rx_burst(0, 0, packets, BURST), kept = 0;
        for (int index = 0; index < received; index++) {
            if (may_pass(packets[index], closed_port))
                packets[kept++] = packets[index];
            else
                rte_pktmbuf_free(packets[index]);
        }
        int sent = rte_eth_tx_burst(0, 0, packets, kept);
        rte_pktmbuf_free_bulk(packets + sent, kept - sent);
        if (received == 0) usleep(100);  // Remove this line if the function has a core of its own.
    }
}

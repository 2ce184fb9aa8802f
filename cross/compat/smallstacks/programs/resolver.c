// resolver INTERFACE ADDRESS NAME 4|6 looks up NAME with lwIP, and prints its address. lwIP runs directly on the
// Ethernet of INTERFACE, as ADDRESS in a /24. The last argument is the IP version that it asks for first.
#include <err.h>
#include <linux/if_packet.h>
#include <net/if.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include <lwip/dns.h>
#include <lwip/etharp.h>
#include <lwip/ethip6.h>
#include <lwip/init.h>
#include <lwip/sys.h>
#include <lwip/timeouts.h>
#include <netif/ethernet.h>

constexpr u16_t max_frame_bytes = 1514;

static int wire;

u32_t sys_now() {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return (u32_t)((now.tv_sec * 1000) + (now.tv_nsec / 1'000'000));
}

static err_t transmit(struct netif *, struct pbuf *p) {
  unsigned char frame[max_frame_bytes];
  return write(wire, frame, pbuf_copy_partial(p, frame, sizeof frame, 0)) < 0 ? ERR_IF : ERR_OK;
}

static void receive(struct netif *n) {
  unsigned char frame[max_frame_bytes];
  ssize_t length = read(wire, frame, sizeof frame);
  struct pbuf *p = length > 0 ? pbuf_alloc(PBUF_RAW, (u16_t)length, PBUF_RAM) : nullptr;
  if (p == nullptr) {
    errx(EXIT_FAILURE, "can't receive a frame");
  }
  pbuf_take(p, frame, (u16_t)length);
  n->input(p, n);
}

// n->state is the name of the host's interface. The device borrows its hardware address.
static err_t open_wire(struct netif *n) {
  constexpr u16_t all_protocols = 3;
  struct sockaddr_ll link = {
      .sll_family = AF_PACKET, .sll_protocol = lwip_htons(all_protocols), .sll_ifindex = (int)if_nametoindex(n->state)};
  socklen_t length = sizeof link;
  wire = socket(AF_PACKET, SOCK_RAW, 0);
  if (wire < 0 || bind(wire, (struct sockaddr *)&link, length) != 0) {
    err(EXIT_FAILURE, "opening the interface");
  }
  if (getsockname(wire, (struct sockaddr *)&link, &length) != 0) {
    err(EXIT_FAILURE, "reading the hardware address");
  }
  memcpy(n->hwaddr, link.sll_addr, ETH_HWADDR_LEN);
  n->hwaddr_len = ETH_HWADDR_LEN;
  n->mtu = 1500;
  n->flags = NETIF_FLAG_BROADCAST | NETIF_FLAG_ETHARP | NETIF_FLAG_ETHERNET | NETIF_FLAG_LINK_UP;
  n->output = etharp_output;
  n->output_ip6 = ethip6_output;
  n->linkoutput = transmit;
  return ERR_OK;
}

static void print_and_exit(const char *name, const ip_addr_t *address, void *) {
  if (address == nullptr) {
    errx(EXIT_FAILURE, "%s was not found", name);
  }
  exit(puts(ipaddr_ntoa(address)) < 0 ? EXIT_FAILURE : EXIT_SUCCESS);
}

int main(int argc, char **argv) {
  ip4_addr_t own;
  if (argc != 5 || !ip4addr_aton(argv[2], &own)) {
    errx(EXIT_FAILURE, "usage: resolver INTERFACE ADDRESS NAME 4|6");
  }
  lwip_init();
  static struct netif n;
  const ip4_addr_t mask = {PP_HTONL(0xffffff00)};
  netif_add(&n, &own, &mask, nullptr, argv[1], open_wire, ethernet_input);
  netif_create_ip6_linklocal_address(&n, 1);
  netif_ip6_addr_set_state(&n, 0, IP6_ADDR_PREFERRED);
  netif_set_default(&n);
  netif_set_up(&n);

  ip_addr_t cached;
  u8_t order = strcmp(argv[4], "6") == 0 ? LWIP_DNS_ADDRTYPE_IPV6_IPV4 : LWIP_DNS_ADDRTYPE_IPV4_IPV6;
  if (dns_gethostbyname_addrtype(argv[3], &cached, print_and_exit, nullptr, order) != ERR_INPROGRESS) {
    errx(EXIT_FAILURE, "lwIP has not sent the query");
  }
  while (true) { // lwIP gives up after a few seconds
    struct pollfd readable = {.fd = wire, .events = POLLIN};
    if (poll(&readable, 1, (int)sys_timeouts_sleeptime()) > 0) {
      receive(&n);
    }
    sys_check_timeouts();
  }
}

// lwIP for resolver.c: no threads, no TCP, and a resolver for .local names as in ESP-IDF.
#pragma once

#define NO_SYS 1
#define SYS_LIGHTWEIGHT_PROT 0
#define LWIP_NETCONN 0
#define LWIP_SOCKET 0
#define LWIP_TCP 0
#define LWIP_IPV6 1
#define LWIP_IPV6_REASS 0
#define LWIP_DNS 1
#define LWIP_DNS_SUPPORT_MDNS_QUERIES 1
#define MEM_ALIGNMENT 8
#define MEM_SIZE 16384
#define CHECKSUM_CHECK_UDP 0 // Linux leaves the checksum to the hardware, and a veth has none

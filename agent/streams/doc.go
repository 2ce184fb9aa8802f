// Package streams builds on a site's streams what the servers, the bridges and the uplink share: the [Routes] from topics
// to partitions, the replicated [Tables], the [Retained] messages, and the gateway's own [Audit] stream.
package streams

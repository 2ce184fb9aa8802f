// Package topics answers the web UI's questions about a site's data: which MQTT topics exist ([Browser.Tree]),
// which messages are stored for one of them ([Browser.History]), and what a device last sent ([Browser.Latest]).
//
// All read the logs, so they work during an outage and cover all gateways of the site. Ingest does nothing
// for them. The tree's index is built by the requests themselves, each of which reads for a short time: first
// the records that are new since the previous request, then older ones. An index that nobody asks for is
// freed. The costs of this design are that a large log takes many requests to search, and that the tree lacks
// topics whose last message is further back than maxSearchedRecords, unless it is retained.
//
// Payloads are untrusted. They are only truncated and copied here, and the browser parses them.
package topics

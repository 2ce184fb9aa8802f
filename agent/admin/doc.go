// Package admin is a gateway's HTTP server: it serves the status and the Prometheus metrics, carries out admin
// requests, and records them in the audit log. Package api has the types of all requests and responses, and
// the client.
//
// [Server] serves HTTP on a unix socket that only the owner of the data directory can open, on the site port,
// and on a TCP address if one is configured. The API is under /api/v1/. Only the paths that other tools expect
// at a fixed place are outside of it: /health, /metrics, /debug/pprof/ and the web UI's files.
//
// Server.routes lists what each listener serves, and docs/reference/openapi.yaml describes it. That file is
// generated from the routes and from the Go types: see TestOpenAPIDoc.
//
// The unix socket and the site port (Server.Remote) also serve admin requests. Clients of the site port must
// have the site key, and most requests that change something also require an operator key.
//
// The TCP address serves the web UI, whose only admin request is api.PauseDrain. On a loopback address it uses plain
// HTTP, and accepts only requests for known host names; see admission.Hosts. On any other address it uses HTTPS,
// every request needs the password of an MQTT user, and an action needs a grant to that user in the ACL.
//
// On top of that, [WebAccess] applies MQTT's authentication and ACLs: the web UI is on by default, so it must give a
// local process no more than MQTT does. Its default port is not 8080, which it could take from Zigbee2MQTT or
// Mosquitto at boot.
package admin

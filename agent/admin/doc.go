// Package admin is a gateway's HTTP server: it serves the status and the Prometheus metrics, carries out admin
// requests, and records them in the audit log. Package api has the types of all requests and responses, and
// the client.
//
// [Server] serves HTTP on a unix socket that only the owner of the data directory can open, and on a TCP
// address if one is configured:
//
//	/status        the api.Document as JSON
//	/health        200 unless a warning has severity error, else 503; active warnings as JSON
//	/metrics       Prometheus text
//	/report        the api.Report as JSON
//	/devices       the MQTT clients as JSON (api.DeviceList); filter=TEXT filters them, site=true queries all gateways,
//	               and client=ID selects one client ID and adds its subscriptions and queue
//	/tail          committed records as they arrive, one JSON object per line
//	/topics        the topic tree (topics.Tree); parameters: search, depth, expand, collapse; only over TCP
//	/topics/messages  a page of a topic's messages (topics.History); topic, since, until, after, before; only over TCP
//	/viewer        what the client may see and do in the web UI; only over TCP
//	/debug/pprof/  net/http/pprof, for go tool pprof
//	/bundle/...    parts of a support bundle; only on the unix socket and the site port
//
// Requests for /status and /devices with gateway=NAME are forwarded to that gateway of the site.
//
// The unix socket and the site port (Server.Remote) also serve admin requests. Clients of the site port must
// have the site key, and most requests that change something also require an operator key.
//
// Unless authentication is configured, the TCP address only accepts requests for known host names; see
// admission.Hosts.
//
// Over TCP, the web UI and the paths that expose device data (/devices, /tail, /topics and /debug/pprof/) are
// served only on a loopback address or with HTTPS and authentication. The same applies to the web UI's only
// admin request, /drain/pause. On top of that, [WebAccess] applies MQTT's authentication and ACLs.
package admin

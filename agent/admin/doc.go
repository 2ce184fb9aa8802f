// Package admin is a gateway's HTTP server: it serves the status and the Prometheus metrics, carries out admin requests, and records
// them in the audit log. Package api has the types of all requests and responses, and the client.
//
// [Server] serves HTTP on a unix socket that only the owner of the data folder can
// open, and on a TCP address if one is configured:
//
//	/status        the api.Document as JSON
//	/health        200 unless a warning has severity error, else 503; active warnings as JSON
//	/metrics       Prometheus text
//	/report        the api.Report as JSON
//	/devices       the MQTT clients as JSON (api.DeviceList); filter=TEXT selects some, site=true asks all gateways
//	/tail          committed records as they arrive, one JSON object a line
//	/debug/pprof/  net/http/pprof, for go tool pprof
//	/bundle/...    parts of a support bundle; only on the unix socket and the site port
//
// Requests for /status and /devices with gateway=NAME are answered by another gateway of the site.
//
// The unix socket also serves admin requests. So does the site port (Server.Remote). Its clients have the site's
// key, and most requests that change something need an operator's key as well.
//
// Without a login, the TCP address answers only to known host names: see admission.Hosts.
//
// Over TCP, /devices, /tail and /debug/pprof/ are served only on a loopback address, since they
// show the data of devices. So are the web UI and its only admin request, /drain/pause.
package admin

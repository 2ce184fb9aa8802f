// Package api reports the state of a running gateway and takes orders from
// operators.
//
// Document has the whole state. `cistern status`, GET /status and the metrics are
// all made from it, so they can't disagree. Warnings lists every warning with its
// code, severity, title and advice; Health holds those that are active.
//
// A new warning needs a definition in warnings.go, and a call of [Health.Update] with its condition in
// a file warn*.go, or in report/warnings.go if it needs a part or the configuration. Then
// `go test ./agent -run TestWarningRules -update` writes its alert rule.
//
// Server serves HTTP on a unix socket that only the owner of the data folder can
// open, and on a TCP address if one is configured:
//
//	/status        the Document as JSON
//	/health        200 unless a warning has severity error, else 503; active warnings as JSON
//	/metrics       Prometheus text
//	/report        the Report as JSON
//	/devices       the MQTT clients as JSON (DeviceList); filter=TEXT selects some, site=true asks all gateways
//	/tail          committed records as they arrive, one JSON object a line
//	/debug/pprof/  net/http/pprof, for go tool pprof
//	/bundle/...    parts of a support bundle; only on the unix socket and the site port
//
// Requests for /status and /devices with gateway=NAME are answered by another gateway of the site.
//
// The unix socket also serves orders. So does the site port (Server.Remote). Its clients have the site's
// key, and most orders that change something need an operator's key as well.
//
// A new order is one declaration in a file order_*.go. It gives both sides: the gateway calls
// [Order.Handle], and a command calls [Order.Send]. The server records each one that changes something in the audit log.
//
// Without a login, the TCP address answers only to known host names: see admission.Hosts.
//
// Over TCP, /devices, /tail and /debug/pprof/ are served only on a loopback address, since they
// show the data of devices. So are the web page and its only order, /drain/pause.
package api

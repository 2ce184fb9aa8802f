// Package api has the types of a gateway's admin API, and a [Client] for it. Package admin is the server.
//
// [Document] has a gateway's whole state. `cistern status`, GET /status and the metrics are all made from it, so they can't
// disagree. [Report] is its short form, which goes upstream: see REPORT.md. [Warnings] lists every warning with its code, severity,
// title and advice; package warn has their conditions.
//
// An admin request is one declaration in a file order_*.go. It gives both sides: the gateway calls [Order.Handle], and a
// client calls [Order.Send]. The server records each request that changes something in the audit log.
//
// # Imports
//
// This package links no server and no engine; a test in cross/lint has the list of what it may import. Where the status includes the
// state of an engine, that type is either declared in a leaf package that both import, such as bridge/status, or mirrored here.
// The agent converts to a mirror with a plain Go conversion, which stops compiling when the fields differ.
package api

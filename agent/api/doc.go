// Package api defines the types of a gateway's admin API and provides a [Client] for it. The server is in
// package admin.
//
// A [Document] holds a gateway's complete state. `cistern status`, GET /api/v1/status and the metrics are all
// derived from it, so they can't disagree. A [Report] is the short form that is sent upstream: see REPORT.md.
// [Definitions] lists every warning with its code, severity, title and hint; their conditions are in package
// warn.
//
// Each admin request is a single declaration in one of the request_*.go files, and serves both sides: the
// gateway calls [Endpoint.Handle], and a client calls [Endpoint.Send]. The server records every request that
// changes state in the audit log.
//
// docs/reference/openapi.yaml is generated from these declarations, their types and their doc comments.
//
// # Imports
//
// This package links no server and no engine; a test in cross/lint lists its allowed imports. Where the
// status includes the state of an engine, the type is declared in a leaf package that both import, such as
// bridge/status.
package api

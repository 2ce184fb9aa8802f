// Package setup changes which site the gateway on this host belongs to. It operates on the gateway's files,
// from outside the gateway's process.
//
// [Find] locates the gateway. [Gateway.Init] makes it the first member of a new site, and a [Join] adds it to
// an existing one. [InspectStopped] opens a stopped gateway, which can then leave its site, or recover a site
// that has lost its majority.
//
// Root must not trust the gateway's user: a [Gateway] accesses the data directory only inside
// [Gateway.InData], and the caller of InspectStopped must have dropped root's permissions already.
package setup

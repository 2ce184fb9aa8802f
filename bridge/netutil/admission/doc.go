// Package admission contains the admission checks that the client-facing servers share: which addresses are
// only reachable from this host, which host names browsers may use, and how many connections each client may
// have.
package admission

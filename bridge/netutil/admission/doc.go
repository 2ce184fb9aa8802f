// Package admission has what the servers for clients on the network share: which addresses only this machine can reach,
// which host names browsers may use, and who may have how many connections.
package admission

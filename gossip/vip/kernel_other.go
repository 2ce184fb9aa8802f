//go:build !linux

package vip

import (
	"errors"
	"log/slog"
	"net/netip"
)

// kernel cannot hold an address on this platform, because only Linux removes an expired address
// automatically.
type kernel struct {
	network // never used, because check fails
	prefix  netip.Prefix
	log     *slog.Logger
}

func (*kernel) check() error { return CheckInterface(netip.Prefix{}) }

// CheckInterface always returns an error, because the virtual IP is supported only on Linux.
func CheckInterface(netip.Prefix) error { return errors.New("only Linux gateways can hold it") }

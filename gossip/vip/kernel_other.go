//go:build !linux

package vip

import (
	"errors"
	"log/slog"
	"net/netip"
)

// kernel can't hold an address: only Linux removes one by itself.
type kernel struct {
	network // never used, since check fails
	prefix  netip.Prefix
	log     *slog.Logger
}

func (*kernel) check() error { return CheckInterface(netip.Prefix{}) }

// CheckInterface returns an error: only Linux can hold the address.
func CheckInterface(netip.Prefix) error { return errors.New("only gateways with Linux can hold it") }

package main

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"sync/atomic"
	"time"

	"cistern/cross/internal/rig"
)

const (
	defaultMQTTPort = 1883
	nearbyPorts     = 10 // how many ports are tried, starting at the preferred one, before any will do
	probeTimeout    = time.Second
)

// listen listens on loopback, on the preferred port or else on another one.
func (p *playground) listen(preferred int) (l net.Listener, err error) {
	err = p.choosePort(preferred, func(address string) error {
		if l, err = net.Listen("tcp", address); err != nil {
			return err
		}
		p.onClose(func() { l.Close() })
		return nil
	})
	return l, err
}

// choosePort calls open with loopback addresses until it succeeds, starting with the preferred port.
func (p *playground) choosePort(preferred int, open func(address string) error) error {
	var ports []int
	for port := preferred; preferred != 0 && port < preferred+nearbyPorts; port++ {
		ports = append(ports, port)
	}
	var err error
	for _, port := range append(ports, 0) {
		if port != 0 && isServed(strconv.Itoa(port)) {
			continue
		}
		if err = open(fmt.Sprint("127.0.0.1:", port)); err != nil {
			continue
		}
		if port != preferred {
			p.takenPorts = append(p.takenPorts, strconv.Itoa(preferred))
		}
		return nil
	}
	return fmt.Errorf("opening a port: %w", err)
}

// isServed reports whether another program accepts connections on a port of localhost. Listening on 127.0.0.1
// succeeds even then if that program uses ::1, where clients would find it first.
func isServed(port string) bool {
	c, err := net.DialTimeout("tcp", net.JoinHostPort("localhost", port), probeTimeout)
	if err == nil {
		c.Close()
	}
	return err == nil
}

func portOf(address string) string {
	_, port, _ := net.SplitHostPort(address)
	return port
}

// virtualIP stands in for the virtual IP of a real site, which needs root and a network. It forwards
// connections to one gateway, its owner, and moves to another when that one is down.
type virtualIP struct {
	gateways []*rig.Gateway
	owner    atomic.Int32 // index in gateways
}

// forward forwards the connections of l to the owner's address, until stop is called.
func (v *virtualIP) forward(l net.Listener, network string, address func(*rig.Gateway) string) (stop func()) {
	proxy := rig.NewUplinkOn(l)
	proxy.RestoreRoute(func(net.Conn) (net.Conn, error) {
		owner := int(v.owner.Load())
		for i := range v.gateways { // the owner may have died since the last call to follow
			if c, err := net.Dial(network, address(v.gateways[(owner+i)%len(v.gateways)])); err == nil {
				return c, nil
			}
		}
		return nil, errors.New("all gateways are down")
	})
	return proxy.Close
}

// follow moves the virtual IP to a gateway that is up, unless its owner is.
func (v *virtualIP) follow(states [gateways]gatewayState) {
	owner := int(v.owner.Load())
	for i := range states {
		if next := (owner + i) % len(states); states[next] == up {
			v.owner.Store(int32(next))
			return
		}
	}
}

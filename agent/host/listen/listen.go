// Package listen knows the addresses that a gateway listens on, and why it can't have one: which program has the port, and
// whether the gateway has to leave it to that program.
package listen

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"cistern/agent/config"
	"cistern/agent/host/process"
)

// Address is an address that the gateway listens on.
type Address struct {
	Key      string // of the setting
	Network  string // "tcp", "tcp4", "tcp6" or "udp"
	HostPort string
}

// The keys of the configuration that have addresses.
const (
	KeyMQTT     = "[[mqtt.listener]]"
	KeyHTTP     = "http in [status]"
	KeyKafka    = "listen in [kafka]"
	KeySitePort = "listen in [site]"
	KeyGossip   = "gossip in [site]"
)

// addressHints are the cures for addresses that another program uses, by key.
var addressHints = map[string]string{
	KeyMQTT:     "write another address there, or read that broker with [[mqtt.source]], and write listener = [] in [mqtt] in place of all [[mqtt.listener]]",
	KeyKafka:    "write another port there, or leave listen out",
	KeyHTTP:     "write another address there, or leave http out",
	KeySitePort: "write another port there; the other gateways find it by themselves",
	KeyGossip:   "write another port there, and in join of the gateways that name this one",
}

// Addresses returns the addresses that a gateway listens on.
func Addresses(c *config.Config) (all []Address) {
	for _, l := range c.MQTT.Listeners {
		all = append(all, Address{KeyMQTT, l.Network(), l.Address})
	}
	if c.Status.HTTP != "" {
		all = append(all, Address{KeyHTTP, "tcp", c.Status.HTTP})
	}
	if c.Kafka.Address != "" {
		all = append(all, Address{KeyKafka, "tcp", c.Kafka.Address})
	}
	if c.IsSite() {
		all = append(all, Address{KeySitePort, "tcp", c.Site.Listen}, Address{KeyGossip, "tcp", c.Site.Gossip}, Address{KeyGossip, "udp", c.Site.Gossip})
	}
	return all
}

// Try returns an error for each address that the gateway could not listen on. running reports whether the
// gateway runs already, and uses them itself.
func Try(c *config.Config, running bool) (errs []error) {
	for _, address := range Addresses(c) {
		l, err := address.listen()
		if err == nil {
			defer l.Close() // at the end, to find an address that is there twice
			continue
		}
		if !running || !isOwnAddress(c, err) {
			errs = append(errs, Explain(address.Key, err))
		}
	}
	return errs
}

func (a *Address) listen() (io.Closer, error) {
	if a.Network == "udp" {
		return net.ListenPacket(a.Network, a.HostPort)
	}
	return net.Listen(a.Network, a.HostPort)
}

// isOwnAddress reports whether the gateway that uses this data folder listens on the address in err.
func isOwnAddress(c *config.Config, err error) bool {
	var op *net.OpError
	var user portUser
	return errors.Is(err, syscall.EADDRINUSE) && errors.As(err, &op) &&
		(!user.find(op.Addr) || user.hasOpen(filepath.Join(c.Gateway.Data, "lock")))
}

// Explain adds the cause and the cure to the error of a listen call. It returns other errors unchanged.
func Explain(key string, err error) error {
	var op *net.OpError
	if !errors.As(err, &op) || op.Op != "listen" {
		return err
	}
	o := &config.StartError{Key: key, Err: op, Hint: "`ip address` shows the addresses of this computer; 0.0.0.0 stands for all of them"}
	switch {
	case op.Net == "unix":
		o.Key, o.Hint = "socket in [status]", "its folder has to be there; or leave socket out"
	case errors.Is(err, syscall.EADDRINUSE):
		var user portUser
		listening := user.find(op.Addr) // otherwise an outgoing connection has the port for a while
		if user.pid == os.Getpid() {
			o.Err, o.Hint = fmt.Errorf("this gateway uses %s for something else already", op.Addr), "each needs a port of its own"
			break
		}
		o.Hint = addressHints[key]
		if strings.Contains(user.String(), "cistern") {
			o.Hint = fmt.Sprintf("that is another gateway (`cistern status%s` shows it); each needs addresses of its own", user.dataFlag())
		}
		o.Err = fmt.Errorf("%s is taken: %s listens there (%w)", op.Addr, &user, syscall.EADDRINUSE)
		if listening {
			o.Err = &takenError{error: o.Err, hostPort: op.Addr.String()}
		}
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		o.Err = fmt.Errorf("%s: this computer has no such address now (%w)", op.Addr, syscall.EADDRNOTAVAIL)
	case errors.Is(err, syscall.EACCES):
		o.Err = fmt.Errorf("%s: ports below 1024 are for root (%w)", op.Addr, syscall.EACCES)
		o.Hint = "write a port from 1024 on"
		if process.IsService() {
			o.Hint += "; `sudo cistern check` shows how to allow this one"
		}
	}
	return o
}

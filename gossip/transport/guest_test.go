package transport

import (
	"errors"
	"net"
	"testing"

	"cistern/gossip/transport/sitekey"
)

// A guest key grants access only to its own listener, and only while that listener is open. The site key does
// not grant access to it.
func TestGuest(t *testing.T) {
	site, guest, other := newKey(t), newKey(t), newKey(t)
	p, _ := start(t, site, "a")
	go serveName(p.Listener("members"))
	var listeners []net.Listener
	for _, k := range []sitekey.Key{guest, other} {
		l, err := p.GuestListener(k)
		if err != nil {
			t.Fatal(err)
		}
		go serveName(l)
		listeners = append(listeners, l)
	}
	served := func(c net.Conn, err error) bool {
		if err == nil {
			defer c.Close()
			_, err = c.Read(make([]byte, 1))
		}
		return err == nil
	}
	if !served(DialGuest(t.Context(), p.Addr().String(), guest)) {
		t.Error("the guest was not served")
	}
	// Each client trusts the port and offers the protocols that could select its key.
	for name, test := range map[string]struct {
		key            sitekey.Key
		protocol, also string
	}{
		"guest using the members' protocol":    {guest, "members", guestProtocol(guest)},
		"member using the guest's protocol":    {site, guestProtocol(guest), keyProtocol + site.Fingerprint()},
		"guest using another guest's protocol": {guest, guestProtocol(other), keyProtocol + guest.Fingerprint()},
	} {
		config, err := test.key.TLS("b")
		if err != nil {
			t.Fatal(err)
		}
		config.InsecureSkipVerify = true
		if served((&credentials{config, test.also}).dial(t.Context(), p.Addr().String(), test.protocol, segmentBytes)) {
			t.Errorf("%s was served", name)
		}
	}
	listeners[0].Close()
	if _, err := DialGuest(t.Context(), p.Addr().String(), guest); !errors.Is(err, ErrUnknownProtocol) {
		t.Errorf("after Close: got %v, want ErrUnknownProtocol", err)
	}
}

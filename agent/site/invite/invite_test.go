package invite

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/transport"
	"cistern/gossip/transport/sitekey"
)

// Every truncation and every changed character of a code is detected before a connection is made.
func TestCode(t *testing.T) {
	for _, address := range []string{"10.0.0.11:7611", "10.0.0.11:9", "[fd00::11]:7611", "gateway-1.example:7611"} {
		code := newCode(address)
		text := code.Text()
		if got, err := Parse(" " + text + "\n"); got != code || err != nil || strings.ContainsAny(text, "[] ") {
			t.Errorf("%s: got %v, %v; want %v", text, got, err, code)
		}
		for i := range text {
			other := map[bool]string{true: "2", false: "1"}[text[i] == '1']
			for _, wrong := range []string{text[:i], text[:i] + text[i+1:], text[:i] + other + text[i+1:]} {
				if _, err := Parse(wrong); err == nil {
					t.Errorf("%s is accepted for %s", wrong, text)
				}
			}
		}
	}
}

func TestInvitation(t *testing.T) {
	p, err := transport.Listen("127.0.0.1:0", sitekey.Key{1}, "a")
	if err != nil {
		t.Fatal(err)
	}
	p.Logger = slog.New(slog.DiscardHandler)
	go p.Run(t.Context())
	h := &Host{Port: p, Address: p.Addr().String(), Logger: p.Logger, Offer: func() (*Offer, error) { return &Offer{Site: "shed"}, nil }}
	open := func(valid time.Duration) Code {
		code, err := h.Open(valid)
		if err != nil {
			t.Fatal(err)
		}
		return code
	}
	short := open(time.Millisecond)
	await.True(t, func() bool { return h.open.Load() == 0 }, "the invitation to expire")
	long := open(time.Hour)
	for range 2 {
		if offer, own, err := Fetch(t.Context(), long); err != nil || offer.Site != "shed" || own != "127.0.0.1" {
			t.Errorf("got %+v, %q, %v; want the offer", offer, own, err)
		}
	}
	for name, code := range map[string]Code{"expired": short, "made up": newCode(h.Address)} {
		if _, _, err := Fetch(t.Context(), code); !errors.Is(err, ErrExpired) {
			t.Errorf("%s: got %v, want ErrEnded", name, err)
		}
	}
	for range maxOpen - 1 {
		open(time.Hour)
	}
	if _, err := h.Open(time.Hour); err == nil {
		t.Errorf("more than %d invitations are open", maxOpen)
	}
	if _, _, err := Fetch(t.Context(), newCode("127.0.0.1:1")); !errors.Is(err, ErrUnreachable) {
		t.Errorf("closed port: got %v, want ErrUnreachable", err)
	}
}

// A code is pasted into a command that runs as root.
func TestCodeIsOneWordForAShell(t *testing.T) {
	for _, host := range []string{"a;id", "$(id)", "a b", "--config=x", "a\nid"} {
		if _, err := Parse(newCode(host + ":7611").Text()); err == nil {
			t.Errorf("the host %q is accepted", host)
		}
	}
}

package kafka

import (
	"context"
	"crypto/tls"
	"net"
	"strings"
	"testing"
)

// The error appears in the log, the status and reports, so it must not include the URL's query string.
func TestTokenErrorHasNoQuery(t *testing.T) {
	e := TokenEndpoint{
		URL:    "https://login.example.com/token?key=hidden",
		Secret: func() string { return "hidden" },
		TLS:    func() *tls.Config { return nil },
		Dial:   func(context.Context, string, string) (net.Conn, error) { return nil, net.ErrClosed },
	}
	_, err := e.Token(t.Context())
	if err == nil || strings.Contains(err.Error(), "hidden") || !strings.Contains(err.Error(), "login.example.com/token") {
		t.Errorf("got %v, want an error with the endpoint and without its query", err)
	}
}

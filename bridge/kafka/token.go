package kafka

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"
)

const (
	// maxTokenReuse is how long a token is reused for new connections. It is short enough that revoked tokens
	// need no special handling.
	maxTokenReuse = time.Minute
	// maxTokenResponseBytes limits the size of a token endpoint's response.
	maxTokenResponseBytes = 256 << 10
)

// TokenEndpoint obtains OAUTHBEARER tokens with the OAuth client credentials grant (RFC 6749, section 4.4).
type TokenEndpoint struct {
	URL      string
	ClientID string
	Secret   func() string
	Scope    string // "" for none
	Audience string // "" for none; not in RFC 6749, but providers such as Auth0 require it
	TLS      func() *tls.Config
	Dial     func(ctx context.Context, network, address string) (net.Conn, error)

	mu    sync.Mutex // held during a request
	token string
	until time.Time // when to stop reusing token
}

// Token returns a token for a new connection. Its errors contain neither the secret nor the token. They
// deliberately wrap nothing, because callers would mistake the underlying errors for broker failures.
func (e *TokenEndpoint) Token(ctx context.Context) (string, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	now := time.Now()
	if now.Before(e.until) {
		return e.token, nil
	}
	token, lifetime, err := e.request(ctx)
	if err != nil {
		endpoint, _, _ := strings.Cut(e.URL, "?") // the query string may contain a secret key
		return "", fmt.Errorf("no token from %s: check token_url, user, password_file, scope, audience and ca_file in [uplink.kafka.sasl] (%v)", endpoint, err)
	}
	e.token = token
	e.until = now.Add(min(lifetime/2, maxTokenReuse))
	return token, nil
}

// request fetches a new token. lifetime is 0 if the endpoint does not report one.
func (e *TokenEndpoint) request(ctx context.Context) (token string, lifetime time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, DefaultRequestTimeout)
	defer cancel()
	form := url.Values{"grant_type": {"client_credentials"}}
	if e.Scope != "" {
		form.Set("scope", e.Scope)
	}
	if e.Audience != "" {
		form.Set("audience", e.Audience)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, e.URL, strings.NewReader(form.Encode()))
	if err != nil {
		return "", 0, err
	}
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	req.SetBasicAuth(url.QueryEscape(e.ClientID), url.QueryEscape(e.Secret()))
	// A bare Transport does not follow redirects, so the secret is sent only to e.URL.
	transport := &http.Transport{DialContext: e.Dial, TLSClientConfig: e.TLS(), TLSHandshakeTimeout: DefaultRequestTimeout, DisableKeepAlives: true}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return "", 0, err
	}
	defer resp.Body.Close()
	var response struct {
		Token   string      `json:"access_token"`
		Seconds json.Number `json:"expires_in"` // some endpoints send a string
		Error   string      `json:"error"`
	}
	_ = json.NewDecoder(io.LimitReader(resp.Body, maxTokenResponseBytes)).Decode(&response) // a decoding error is handled as a missing token
	if resp.StatusCode != http.StatusOK || response.Token == "" {
		return "", 0, fmt.Errorf("it responded with %.100q", strings.TrimSpace(resp.Status+" "+response.Error))
	}
	lifetime, _ = time.ParseDuration(response.Seconds.String() + "s")
	return response.Token, lifetime, nil
}

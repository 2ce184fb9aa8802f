package admission

import (
	"log/slog"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strings"

	"cistern/gossip/base/fault"
	"cistern/gossip/base/loglimit"
)

// Hosts lists the names by which browsers may reach a listener that does not use TLS. The check prevents DNS
// rebinding: a malicious web page can make its own name resolve to the listener's address, but its requests
// still carry that name. With TLS, the browser checks the name against the certificate instead.
//
// IP addresses, localhost and the name in Address are always allowed. So is this host's own name, with or
// without .local, unless Address is a loopback address.
type Hosts struct {
	Address string   // the listener's host:port
	Names   []string // additional names, without ports
}

// Allows reports whether a request with this Host header is allowed. An empty header is allowed, because
// browsers never send one.
func (h Hosts) Allows(host string) bool {
	name := hostName(host)
	if _, err := netip.ParseAddr(name); err == nil || host == "" {
		return true
	}
	names := append([]string{"localhost", h.Address}, h.Names...)
	if !IsLoopback(h.Address) {
		hostname, _ := os.Hostname() // "" on error
		short, _, _ := strings.Cut(hostname, ".")
		names = append(names, hostname, short, short+".local")
	}
	return name != "" && slices.ContainsFunc(names, func(n string) bool { return hostName(n) == name })
}

// hostName returns host in lower case, without its port or trailing dot.
func hostName(host string) string {
	return strings.ToLower(strings.TrimSuffix((&url.URL{Host: host}).Hostname(), "."))
}

// Protect returns a handler that logs requests for any other name and passes them to reject. setting
// names the option in which an operator can add a name.
func (h Hosts) Protect(next http.Handler, setting string, log *slog.Logger, reject func(http.ResponseWriter, *http.Request, error)) http.Handler {
	limiter := loglimit.New(log)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if h.Allows(r.Host) {
			next.ServeHTTP(w, r)
			return
		}
		reason := fault.Forbidden.Errorf("%.100q is not a known name of this server: use its IP address, or add the name to %s", hostName(r.Host), setting)
		limiter.Warn("http: request rejected", "remote", r.RemoteAddr, "reason", reason)
		reject(w, r, reason)
	})
}

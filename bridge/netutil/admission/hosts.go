package admission

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strings"

	"cistern/gossip/base/retry"
)

// Hosts has the names under which browsers may reach a listener without TLS. The check stops DNS rebinding: a foreign web
// page can make its own name resolve to the listener's address, but its requests still carry that name. With TLS, the browser
// checks the name against the certificate.
//
// IP addresses, localhost and the name in Address are always allowed. So is the host name of this machine, also with .local,
// unless Address is a loopback address.
type Hosts struct {
	Address string   // of the listener: host:port
	Names   []string // further names, without ports
}

// Allows reports whether a request with this Host header is allowed. Browsers never send an empty one.
func (h Hosts) Allows(host string) bool {
	name := hostName(host)
	if _, err := netip.ParseAddr(name); err == nil || host == "" {
		return true
	}
	names := append([]string{"localhost", h.Address}, h.Names...)
	if !IsLoopback(h.Address) {
		own, _ := os.Hostname() // "" after an error
		short, _, _ := strings.Cut(own, ".")
		names = append(names, own, short, short+".local")
	}
	return name != "" && slices.ContainsFunc(names, func(n string) bool { return hostName(n) == name })
}

// hostName returns a host without its port and final dot, in lower case.
func hostName(host string) string {
	return strings.ToLower(strings.TrimSuffix((&url.URL{Host: host}).Hostname(), "."))
}

// Protect returns a handler that answers requests for other names with 403, and logs them. setting names the place where an
// operator adds a name.
func (h Hosts) Protect(next http.Handler, setting string, log *slog.Logger) http.Handler {
	limiter := retry.NewLogLimiter(log)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if h.Allows(r.Host) {
			next.ServeHTTP(w, r)
			return
		}
		why := fmt.Sprintf("%.100q is not a known name of this server: use its IP address, or add the name to %s", hostName(r.Host), setting)
		limiter.Warn("http: request refused", "remote", r.RemoteAddr, "why", why)
		http.Error(w, why, http.StatusForbidden)
	})
}

package invite

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/fault"
	"cistern/gossip/transport"
	"cistern/gossip/transport/sitekey"
)

// Limits of invitations.
const (
	MaxTTL  = 24 * time.Hour
	maxOpen = 16 // open invitations per gateway

	maxOfferBytes = 32 << 20
	offerTimeout  = time.Minute // for sending an offer
)

// Offer is the data that a new gateway receives.
type Offer struct {
	Config []byte            `json:"config"` // the text of the host's cistern.toml
	Files  map[string][]byte `json:"files"`  // the files that Config names, keyed by their paths as written there

	Site     string            `json:"site"`     // the site's name
	SiteID   string            `json:"site_id"`  // "" if the site is not formed yet
	Members  []api.Member      `json:"members"`  // Self is the host
	Gateways map[string]string `json:"gateways"` // gossip addresses of the reachable members, by name
	Revision int64             `json:"revision"` // revision of the site config; 0 if there is none

	Error string `json:"error,omitempty"` // set if the host can't make an offer; the other fields are then empty
}

// Host holds a gateway's open invitations. They are closed when its port closes.
type Host struct {
	Port    *transport.Port
	Address string // address of Port, for other hosts
	Offer   func() (*Offer, error)
	OnSend  func(to net.Addr) // called before an offer is sent; may be nil
	Logger  *slog.Logger

	open atomic.Int32
}

// Open opens an invitation that any number of gateways can use. It calls Offer once and returns its error, so
// that the operator sees a problem immediately.
func (h *Host) Open(ttl time.Duration) (Code, error) {
	if ttl <= 0 || ttl > MaxTTL {
		return Code{}, fault.Invalid.Errorf("an invitation can't be valid for %s; the maximum is 24h", ttl)
	}
	if _, err := h.Offer(); err != nil {
		return Code{}, fault.Conflict.Wrap(err)
	}
	code := newCode(h.Address)
	l, err := h.Port.GuestListener(code.key())
	if err != nil {
		return Code{}, err
	}
	if h.open.Add(1) > maxOpen {
		h.open.Add(-1)
		l.Close()
		return Code{}, fault.Conflict.Errorf("%d invitations are open here: use one of them, ask another gateway, or restart this one", maxOpen)
	}
	h.Logger.Info("an invitation to the site is open", "ttl", ttl.String())
	expiry := time.AfterFunc(ttl, func() { l.Close() })
	go func() {
		defer h.open.Add(-1)
		defer expiry.Stop()
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			h.send(c)
		}
	}()
	return code, nil
}

func (h *Host) send(c net.Conn) {
	defer c.Close()
	offer, err := h.Offer()
	if err != nil {
		offer = &Offer{Error: err.Error()}
	} else if h.OnSend != nil {
		h.OnSend(c.RemoteAddr())
	}
	err = errors.Join(err, c.SetDeadline(time.Now().Add(offerTimeout)), json.NewEncoder(c).Encode(offer))
	if err != nil {
		h.Logger.Warn("an invited gateway did not receive the site's files", "address", c.RemoteAddr().String(), "error", err)
		return
	}
	h.Logger.Info("an invited gateway received the site's key and files", "address", c.RemoteAddr().String())
}

// Errors returned by Fetch.
var (
	ErrExpired     = errors.New("the invitation has expired, or its gateway was restarted")
	ErrUnreachable = errors.New("the inviting gateway can't be reached")
)

// Fetch retrieves the offer for an invitation. own is the local address from which it reached the inviting
// gateway.
func Fetch(ctx context.Context, code Code) (offer *Offer, own string, err error) {
	c, err := transport.DialGuest(ctx, code.Address, code.key())
	if errors.Is(err, transport.ErrUnknownProtocol) || errors.Is(err, sitekey.ErrKeyMismatch) {
		return nil, "", fmt.Errorf("%s: %w", code.Address, ErrExpired)
	}
	if op, ok := errors.AsType[*net.OpError](err); ok {
		err = op.Err // without the protocol's name
	}
	if err != nil {
		return nil, "", fmt.Errorf("%s: %w (%w)", code.Address, ErrUnreachable, err)
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	offer = new(Offer)
	err = errors.Join(c.SetDeadline(time.Now().Add(offerTimeout)), json.NewDecoder(io.LimitReader(c, maxOfferBytes)).Decode(offer))
	if err == nil && offer.Error != "" {
		err = fmt.Errorf("%q", offer.Error)
	}
	if err != nil {
		return nil, "", fmt.Errorf("%s did not send the site's files: %w", code.Address, err)
	}
	own, _, err = net.SplitHostPort(c.LocalAddr().String())
	return offer, own, err
}

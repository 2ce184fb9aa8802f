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
	"cistern/gossip/transport"
	"cistern/gossip/transport/sitekey"
)

// Limits of invitations.
const (
	MaxValid = 24 * time.Hour
	maxOpen  = 16 // invitations of one gateway

	maxOfferBytes = 32 << 20
	offerTime     = time.Minute // for sending an offer
)

// Offer is the data that a new gateway gets.
type Offer struct {
	Config []byte            `json:"config"` // the text of the host's cistern.toml
	Files  map[string][]byte `json:"files"`  // the files that Config names, by their paths as they are written there

	UnverifiedUpdateKeys []byte `json:"update_keys"` // the host's upgrade.pub, or nil: see Code.UpdateKeys

	Site     string            `json:"site"`     // its name
	SiteID   string            `json:"site_id"`  // "" if the site is not formed yet
	Members  []api.Member      `json:"members"`  // Self is the host
	Gateways map[string]string `json:"gateways"` // gossip addresses of the members that are in touch, by name
	Revision int64             `json:"revision"` // of the site's settings; 0 for none

	Error string `json:"error,omitempty"` // why the host can't make the offer; the other fields are empty then
}

// Host has the open invitations of a gateway. They end with its port.
type Host struct {
	Port    *transport.Port
	Address string // of Port, for other machines
	Offer   func() (*Offer, error)
	OnSend  func(to net.Addr) // called before an offer is sent; may be nil
	Logger  *slog.Logger

	open atomic.Int32
}

// Open opens an invitation, for any number of gateways. It returns the error of Offer, so that the operator sees it at once.
func (h *Host) Open(valid time.Duration) (Code, error) {
	if valid <= 0 || valid > MaxValid {
		return Code{}, fmt.Errorf("an invitation can't be valid for %s; allowed are up to 24h", valid)
	}
	if _, err := h.Offer(); err != nil {
		return Code{}, err
	}
	code := newCode(h.Address)
	l, err := h.Port.GuestListener(code.key())
	if err != nil {
		return Code{}, err
	}
	if h.open.Add(1) > maxOpen {
		h.open.Add(-1)
		l.Close()
		return Code{}, fmt.Errorf("%d invitations are open here: use one of them, ask another gateway, or restart this one", maxOpen)
	}
	h.Logger.Info("an invitation to the site is open", "ttl", valid.String())
	expiry := time.AfterFunc(valid, func() { l.Close() })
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
	err = errors.Join(err, c.SetDeadline(time.Now().Add(offerTime)), json.NewEncoder(c).Encode(offer))
	if err != nil {
		h.Logger.Warn("an invited gateway has not got the site's files", "address", c.RemoteAddr().String(), "error", err)
		return
	}
	h.Logger.Info("an invited gateway has got the site's key and files", "address", c.RemoteAddr().String())
}

// Errors of Fetch.
var (
	ErrEnded       = errors.New("the invitation has expired, or its gateway was restarted")
	ErrUnreachable = errors.New("the inviting gateway can't be reached")
)

// Fetch gets the offer of an invitation. own is the address from which this machine has reached the host.
func Fetch(ctx context.Context, code Code) (offer *Offer, own string, err error) {
	c, err := transport.DialGuest(ctx, code.Address, code.key())
	if errors.Is(err, transport.ErrUnknownProtocol) || errors.Is(err, sitekey.ErrKeyMismatch) {
		return nil, "", fmt.Errorf("%s: %w", code.Address, ErrEnded)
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
	err = errors.Join(c.SetDeadline(time.Now().Add(offerTime)), json.NewDecoder(io.LimitReader(c, maxOfferBytes)).Decode(offer))
	if err == nil && offer.Error != "" {
		err = fmt.Errorf("%q", offer.Error)
	}
	if err != nil {
		return nil, "", fmt.Errorf("%s has not sent the site's files: %w", code.Address, err)
	}
	own, _, err = net.SplitHostPort(c.LocalAddr().String())
	return offer, own, err
}

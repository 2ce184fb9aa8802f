package peer

import (
	"fmt"

	"cistern/bridge/kafka/errcode"
	"cistern/segstore/replica"

	"github.com/twmb/franz-go/pkg/kerr"
)

// decodeError converts the error code in a response to an error, using the leader's message if it sent one. An
// unknown code becomes ErrUnreachable, because the batch may or may not have been stored.
func decodeError(code int16, gateway string, text *string) error {
	if code == 0 {
		return nil
	}
	cause := errcode.Error(code)
	if cause == nil {
		cause = fmt.Errorf("%w: %w", replica.ErrUnreachable, kerr.ErrorForCode(code))
	}
	r := &rejection{gateway: gateway, cause: cause, text: cause.Error()}
	if text != nil && *text != "" {
		r.text = *text
	}
	return r
}

// rejection is an error returned by another gateway.
type rejection struct {
	gateway string
	text    string // that gateway's message
	cause   error
}

func (r *rejection) Error() string { return fmt.Sprintf("gateway %s: %s", r.gateway, r.text) }

func (r *rejection) Unwrap() error { return r.cause }

// errorText returns the message of err, truncated to maxErrorText bytes.
func errorText(err error) *string {
	text := err.Error()
	return new(text[:min(len(text), maxErrorText)])
}

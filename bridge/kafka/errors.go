package kafka

import (
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"cistern/gossip/transport/rpc"
)

// Errors of connections. An error code in a broker's response becomes a *kerr.Error instead: see [Code].
var (
	// ErrTooOld: the broker lacks a request, or the version of it, that is needed.
	ErrTooOld = errors.New("the broker lacks a request that is needed, and that Kafka 2.8 or newer has")
	// ErrVersions: a peer and this gateway support no common version of a request.
	ErrVersions = errors.New("no common version")
	// ErrAuth: the broker refused the user or certificate of
	// the gateway, or its own certificate is not trusted.
	ErrAuth = errors.New("authentication failed")
	// ErrTLS: the broker requires TLS, and the client does not use it.
	ErrTLS = errors.New("this port requires TLS")
	// ErrNoTLS: the broker does not answer a TLS handshake.
	ErrNoTLS = errors.New("this port seems to be without TLS")

	// ErrClosed: this gateway closed the connection.
	ErrClosed = rpc.ErrClosed
	// ErrTimeout: the broker did not answer in time.
	ErrTimeout = rpc.ErrTimeout
	// ErrProtocol: the other side sent a malformed or unexpected message.
	ErrProtocol = errors.New("protocol error")

	// ErrNoBroker: none of the known addresses responded.
	ErrNoBroker = errors.New("no broker can be reached")
	// ErrUnknownBroker: the last metadata has no broker with this node id.
	ErrUnknownBroker = errors.New("unknown broker")
)

// codeError returns the error for an error code, nil for 0. format and args describe the request. errors.Is
// finds the values of kerr in the result.
func codeError(code int16, format string, args ...any) error {
	if code == 0 {
		return nil
	}
	return fmt.Errorf("%s: %w", fmt.Sprintf(format, args...), kafkaError(code))
}

// kafkaError returns the error for a code other than 0. For
// a code that kerr does not have, the name has the number.
func kafkaError(code int16) error {
	err := kerr.ErrorForCode(code)
	if err == error(kerr.UnknownServerError) && code != kerr.UnknownServerError.Code {
		return &kerr.Error{Message: fmt.Sprintf("ERROR_%d", code), Code: code, Description: "This gateway does not know the error."}
	}
	return err
}

// Code returns the name of the Kafka error in err, or "" if err is of another kind.
func Code(err error) string {
	if ke, ok := errors.AsType[*kerr.Error](err); ok {
		return ke.Message
	}
	return ""
}

// Rejection is a Kafka error with the broker's message about it.
type Rejection struct {
	Err     error
	Message string
}

func (r *Rejection) Error() string { return r.Err.Error() + ": " + r.Message }
func (r *Rejection) Unwrap() error { return r.Err }

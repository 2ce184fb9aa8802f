package kafka

import (
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"cistern/gossip/transport/rpc"
)

// Connection errors. An error code in a broker's response is returned as a *kerr.Error instead (see [Code]).
var (
	// ErrTooOld means that the broker does not support a required request or request version.
	ErrTooOld = errors.New("the broker lacks a required request that Kafka 2.8 and newer support")
	// ErrNoCommonVersion means that a peer and this gateway have no version of a request in common.
	ErrNoCommonVersion = errors.New("no common version")
	// ErrAuth means that the broker rejected the gateway's credentials or certificate, or that the broker's
	// own certificate is not trusted.
	ErrAuth = errors.New("authentication failed")
	// ErrTLS means that the broker requires TLS but the client is not using it.
	ErrTLS = errors.New("this port requires TLS")
	// ErrNoTLS means that the broker did not respond to the TLS handshake.
	ErrNoTLS = errors.New("this port does not appear to use TLS")

	// ErrClosed means that this gateway closed the connection.
	ErrClosed = rpc.ErrClosed
	// ErrTimeout means that the broker did not respond in time.
	ErrTimeout = rpc.ErrTimeout
	// ErrProtocol means that the other side sent a malformed or unexpected message.
	ErrProtocol = errors.New("protocol error")

	// ErrThrottled means that the broker has withheld the response to a Fetch because of the client's quota. It says
	// nothing about the records.
	ErrThrottled = errors.New("Kafka throttles reading: raise this client's quota, consumer_byte_rate or request_percentage, with kafka-configs.sh") //nolint:staticcheck // a proper noun

	// ErrNoBroker means that none of the known addresses responded.
	ErrNoBroker = errors.New("no broker can be reached")
	// ErrUnknownBroker means that the latest metadata has no broker with the given node ID.
	ErrUnknownBroker = errors.New("unknown broker")
)

// codeError converts a Kafka error code to an error, or to nil if the code is 0. format and args describe the
// request. The result wraps the matching kerr value, so it works with errors.Is.
func codeError(code int16, format string, args ...any) error {
	if code == 0 {
		return nil
	}
	return fmt.Errorf("%s: %w", fmt.Sprintf(format, args...), kafkaError(code))
}

// kafkaError returns the error for a nonzero code. If kerr does not know the code, the error's name includes
// the number.
func kafkaError(code int16) error {
	err := kerr.ErrorForCode(code)
	if err == error(kerr.UnknownServerError) && code != kerr.UnknownServerError.Code {
		return &kerr.Error{Message: fmt.Sprintf("ERROR_%d", code), Code: code, Description: "This gateway does not recognize the error code."}
	}
	return err
}

// Code returns the name of the Kafka error that err wraps, or "" if there is none.
func Code(err error) string {
	if ke, ok := errors.AsType[*kerr.Error](err); ok {
		return ke.Message
	}
	return ""
}

// Rejection is a Kafka error together with the message that the broker sent with it.
type Rejection struct {
	Err     error
	Message string
}

func (r *Rejection) Error() string { return r.Err.Error() + ": " + r.Message }
func (r *Rejection) Unwrap() error { return r.Err }

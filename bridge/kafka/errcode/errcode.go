// Package errcode translates between the errors of package replica and Kafka error codes, which gateways send
// to each other and to Kafka clients.
package errcode

import (
	"errors"

	"cistern/segstore/replica"

	"github.com/twmb/franz-go/pkg/kerr"
)

// codes maps each error to its code. If an error wraps several of them, the first match wins.
var codes = []struct {
	err  error
	code *kerr.Error
}{
	{replica.ErrNotLeader, kerr.NotLeaderForPartition},
	{replica.ErrNoLeader, kerr.LeaderNotAvailable},
	{replica.ErrFencedLeaderEpoch, kerr.FencedLeaderEpoch},
	{replica.ErrUnknownLeaderEpoch, kerr.UnknownLeaderEpoch},
	{replica.ErrStaleIncarnation, kerr.StaleBrokerEpoch},
	{replica.ErrOffsetOutOfRange, kerr.OffsetOutOfRange},
	{replica.ErrNotEnoughReplicasAfterAppend, kerr.NotEnoughReplicasAfterAppend},
	{replica.ErrNotEnoughReplicas, kerr.NotEnoughReplicas},
	{replica.ErrUnknownProducer, kerr.UnknownProducerID},
	{replica.ErrOutOfOrderSequence, kerr.OutOfOrderSequenceNumber},
	{replica.ErrProducerFenced, kerr.InvalidProducerEpoch},
	{replica.ErrUnknownPartition, kerr.UnknownTopicOrPartition},
	{replica.ErrCorrupt, kerr.CorruptMessage},
	{replica.ErrTooLarge, kerr.MessageTooLarge},
	{replica.ErrFull, kerr.PolicyViolation},
	{replica.ErrJournal, kerr.KafkaStorageError},
	{replica.ErrUnreachable, kerr.RequestTimedOut},
}

// Of returns the code for err. That is 0 for nil, and UNKNOWN_SERVER_ERROR for an error that is not from
// package replica.
func Of(err error) int16 {
	if err == nil {
		return 0
	}
	for _, c := range codes {
		if errors.Is(err, c.err) {
			return c.code.Code
		}
	}
	return kerr.UnknownServerError.Code
}

// Error returns the error from package replica that has the given code, or nil if there is none.
func Error(code int16) error {
	for _, c := range codes {
		if c.code.Code == code {
			return c.err
		}
	}
	return nil
}

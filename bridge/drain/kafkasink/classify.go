package kafkasink

import (
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"

	"cistern/bridge/drain"
	"cistern/bridge/kafka"
)

// classify wraps err in a *drain.Error of the appropriate kind. Error codes that are not in the denied table
// are retried.
func classify(err error) error { return classifyBy(err, denied) }

// classifyProduce is like classify, for the result of a batch in a Produce request.
func classifyProduce(err error) error { return classifyBy(err, produceKinds, denied) }

// classifyBy takes the kind from the first table that contains the error's code.
func classifyBy(err error, tables ...map[int16]drain.ErrorKind) error {
	if _, done := errors.AsType[*drain.Error](err); done || err == nil {
		return err
	}
	ke, ok := errors.AsType[*kerr.Error](err)
	if !ok {
		if errors.Is(err, kafka.ErrAuth) || errors.Is(err, kafka.ErrTooOld) {
			return &drain.Error{Kind: drain.Denied, Err: err}
		}
		return err
	}
	for _, kinds := range tables {
		if kind, ok := kinds[ke.Code]; ok {
			return &drain.Error{Kind: kind, Reason: ke.Message, RecordSpecific: recordSpecific[ke.Code], Err: err}
		}
	}
	return &drain.Error{Kind: drain.Retry, Reason: ke.Message, Err: err}
}

// isFinal reports whether err is an error code that Kafka does not consider retriable.
func isFinal(err error) bool { return kafka.Code(err) != "" && !kerr.IsRetriable(err) }

// produceKinds maps the error codes for a batch in a Produce request to their kinds.
var produceKinds = map[int16]drain.ErrorKind{
	kerr.OutOfOrderSequenceNumber.Code: drain.OutOfSequence,
	kerr.DuplicateSequenceNumber.Code:  drain.OutOfSequence, // see producerBatch.isDuplicate
	kerr.InvalidProducerEpoch.Code:     drain.OutOfSequence,
	kerr.ProducerFenced.Code:           drain.OutOfSequence,

	kerr.UnknownProducerID.Code:        drain.UnknownProducer,
	kerr.InvalidProducerIDMapping.Code: drain.UnknownProducer,

	kerr.MessageTooLarge.Code:    drain.Rejected,
	kerr.RecordListTooLarge.Code: drain.Rejected,
	kerr.InvalidTimestamp.Code:   drain.Rejected,
	kerr.InvalidRecord.Code:      drain.Rejected,

	kerr.CorruptMessage.Code: drain.Corrupt,

	// These two, like InvalidRequest and UnsupportedVersion, only reach the drain if switching codecs does
	// not help; see mayBeCodecError.
	kerr.UnsupportedCompressionType.Code:  drain.Denied,
	kerr.UnsupportedForMessageFormat.Code: drain.Denied,
	kerr.InvalidRequiredAcks.Code:         drain.Denied,
}

// recordSpecific contains the codes that reject a record because of its own size. INVALID_RECORD is not one of them,
// because a topic that validates a schema may return it for every record.
var recordSpecific = map[int16]bool{
	kerr.MessageTooLarge.Code:    true,
	kerr.RecordListTooLarge.Code: true,
}

// denied contains the codes, for any request type, that only an operator can resolve.
var denied = map[int16]drain.ErrorKind{
	kerr.TopicAuthorizationFailed.Code:   drain.Denied,
	kerr.ClusterAuthorizationFailed.Code: drain.Denied,
	kerr.GroupAuthorizationFailed.Code:   drain.Denied,
	kerr.InvalidTopicException.Code:      drain.Denied,
	kerr.InvalidReplicationFactor.Code:   drain.Denied,
	kerr.InvalidPartitions.Code:          drain.Denied,
	kerr.PolicyViolation.Code:            drain.Denied,
	kerr.UnsupportedVersion.Code:         drain.Denied,
	kerr.InvalidRequest.Code:             drain.Denied,
}

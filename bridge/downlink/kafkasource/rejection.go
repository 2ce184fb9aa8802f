package kafkasource

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"cistern/bridge/kafka"
	"cistern/gossip/base/retry"
)

// maxRejectedDelay is the longest time between the attempts of an optional source.
const maxRejectedDelay = 5 * time.Minute

// rejection is what a Source remembers of attempts that failed for a reason that only an operator can fix.
type rejection struct {
	since   time.Time // of the first one in a row; zero if the last attempt was not rejected
	retryAt time.Time
	denied  bool // the last attempt lacked a permission on the topic
}

// record notes the result of an attempt. The delay grows with the age of the rejection, so an operator who is setting
// up the site sees a fix work quickly.
func (r *rejection) record(err error, mayDelay bool) {
	if !isUnsupported(err) && !errors.Is(err, kerr.UnknownTopicOrPartition) {
		*r = rejection{}
		return
	}
	r.denied = errors.Is(err, kerr.TopicAuthorizationFailed)
	now := time.Now()
	hasWorkedMeanwhile := now.Sub(r.retryAt) > maxRejectedDelay
	if r.since.IsZero() || hasWorkedMeanwhile {
		r.since = now
	}
	r.retryAt = now
	if mayDelay {
		r.retryAt = now.Add(min(now.Sub(r.since)/4, maxRejectedDelay))
	}
}

// await waits until the next attempt is due. It returns only the context's error.
func (r *rejection) await(ctx context.Context) error {
	if delay := time.Until(r.retryAt); delay > 0 {
		return retry.Sleep(ctx, delay)
	}
	return nil
}

// checkStillDenied returns an error if Read was denied before, and still is. A user may be allowed to describe a topic
// but not to read it. Each session would then pay for a TLS handshake, and look like a recovery until its first poll.
func (s *Source) checkStillDenied(ctx context.Context, topic kafka.Topic) error {
	if !s.rejection.denied {
		return nil
	}
	leader := topic.Partitions[0].Leader
	end, err := s.Client.Offset(ctx, leader, s.Topic, 0, kafka.Latest)
	if err == nil {
		_, err = s.Client.Fetch(ctx, leader, s.Topic, 0, end, 1)
	}
	if errors.Is(err, kerr.TopicAuthorizationFailed) {
		return err
	}
	return nil // the session deals with any other error
}

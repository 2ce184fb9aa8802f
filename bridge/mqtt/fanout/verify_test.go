package fanout

import (
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
)

// cutOffLog is a log that can't be verified until its gateway is in touch with the site again.
type cutOffLog struct {
	*testLog
	isInTouch atomic.Bool
}

func (*cutOffLog) Verify() <-chan struct{} { return nil }

func (l *cutOffLog) VerifiedUntil() time.Time {
	if !l.isInTouch.Load() {
		return time.Time{}
	}
	return time.Now().Add(time.Second)
}

// A client that subscribes on a gateway that is cut off receives what is published there, but a retained message only
// once the gateway knows which one is current.
func TestRetainedMessageWaitsForVerification(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &cutOffLog{testLog: newTestLog()}
		o := &liveSite{t: t, site: &fakeSite{logs: []*testLog{log.testLog}}}
		o.f = New(Config{
			Logs:     func(metadata.PartitionID) (Log, error) { return log, nil },
			Retained: newTestIndex(), Interest: newTestInterest(), Memory: &budget{}, Missed: &metrics.Counter{}, Logger: slog.New(slog.DiscardHandler),
		})
		o.commitUnannounced(false, "old retained")

		b, r := o.subscribe("lamp", packet.Options(1))
		time.Sleep(time.Minute)
		o.want(b, "while the gateway is cut off")
		o.publish(newTestOrigin(o.f, record.LocalOrigin), "live")
		o.want(b, "after a local client has published", "live")

		o.commitUnannounced(true, "new retained")
		o.want(b, "while it catches up", "new retained")
		log.isInTouch.Store(true)
		time.Sleep(2 * verifyInterval)
		o.want(b, "as the retained message, once it is in touch", "new retained")

		r.Leave()
		o.f.Wait()
	})
}

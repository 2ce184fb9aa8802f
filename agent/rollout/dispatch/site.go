// Package dispatch sends an operator's admin request to sites through Kafka, and follows it there. Start with [Rollout].
//
// A site responds twice. Its delivery receipt says whether it has accepted the request, and its status reports say how the
// rollout has ended. Either may come first, since receipts wait for the uplink's schedule, and for a restart.
//
// Nothing coordinates the sites but the operator's command. If that ends, the sites that have the request finish by themselves,
// and the others never get it.
package dispatch

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"cistern/agent/admin/sitedir"
	"cistern/agent/config"
	"cistern/agent/config/configdata"
	"cistern/agent/uplink/sender"
	"cistern/bridge/downlink"
	"cistern/gossip/transport/sitekey"
)

// Site is a site that gets a request.
type Site struct {
	Config config.Config // has the site's name, and how to reach its Kafka
	Dir    *sitedir.Dir  // may be nil
	Key    sitekey.Key

	// These are set by [Follow].
	Report     Report               // from before the request
	ReportsErr error                // why Report is empty
	reports    *reports             // nil with ReportsErr
	Undone     []configdata.Outcome // earlier changes that the site lacks, or may lack; see sitedir.Dir.Settle

	// These are set by [Rollout.Run].
	IsSent     bool                // Kafka may have the request
	Response   configdata.Response // its State is "" until the site has responded
	HasReceipt bool                // otherwise Response has only the Outcome, from a report
	Err        error               // why the request was not sent, or its receipt can't be read
	DirErr     error               // why the directory lacks the result

	sender *sender.Sender
}

// Name returns the site's name.
func (s *Site) Name() string { return s.Config.Gateway.Site }

// IsWaiting reports whether the request is in Kafka, and the site has not responded.
func (s *Site) IsWaiting() bool { return s.IsSent && s.Response.State == "" }

// send produces a request. With watch, call await next.
func (s *Site) send(ctx context.Context, topic string, sealed []byte, watch bool) (err error) {
	if s.sender, err = sender.Open(&s.Config); err != nil {
		return err
	}
	command := &sender.Command{ID: sender.NewID(), Topic: downlink.RequestPrefix + topic, Payload: sealed, QoS: 1}
	if watch {
		err = s.sender.Watch(ctx, command.ID)
	}
	if err == nil {
		err = s.sender.Send(ctx, command)
	}
	s.IsSent = err == nil || errors.Is(err, sender.ErrUnknownOutcome)
	if !watch || !s.IsSent {
		s.sender.Close()
	}
	return err
}

// await waits until the site has decided on the request. It gives up after wait, or after patience if the site has started a rollout.
func (s *Site) await(ctx context.Context, r *Rollout, patience time.Duration) {
	defer s.sender.Close()
	start := time.Now()
	receiptCtx, stop := context.WithTimeout(ctx, r.Wait)
	result := make(chan error, 1)
	receipts := result // nil once it has been received
	var response configdata.Response
	var reading sync.WaitGroup
	reading.Go(func() { result <- s.readReceipt(receiptCtx, &response) })
	defer func() {
		stop()
		reading.Wait()
	}()
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for hasRolledOut := false; ; {
		select {
		case <-ctx.Done():
			return
		case err := <-receipts:
			receipts = nil
			s.noteReceipt(&response, err)
		case <-tick.C:
			s.noteReport(ctx, r)
		}
		// Only the receipt has the details of a request that has ended without a rollout.
		lacksDetails := receipts != nil && !hasRolledOut
		switch s.Response.State {
		case "":
			if receipts == nil && time.Since(start) >= r.Wait {
				return
			}
		case configdata.RollingOut:
			hasRolledOut = true
			if s.reports == nil || time.Since(start) >= patience {
				return
			}
		default:
			if !lacksDetails {
				return
			}
		}
	}
}

func (s *Site) readReceipt(ctx context.Context, response *configdata.Response) error {
	for {
		r, err := s.sender.Receipt(ctx)
		switch {
		case err != nil:
			return err
		case !r.State.IsFinal():
		case r.State == downlink.Unknown:
			return fmt.Errorf("its receipt does not tell: %s", r.Reason)
		case r.State != downlink.Delivered:
			response.State = configdata.NotAllowed
			response.Reason = r.Reason
			return nil
		case json.Unmarshal(r.Response, response) != nil:
			return errors.New("the site's response can't be read")
		default:
			return nil
		}
	}
}

func (s *Site) noteReceipt(response *configdata.Response, err error) {
	isTimeout := errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)
	isOutdated := response.State == configdata.RollingOut && s.Response.State != ""
	switch {
	case err != nil && !isTimeout:
		s.Err = err
	case err == nil && !isOutdated:
		s.Response = *response
		s.HasReceipt = true
	}
}

func (s *Site) noteReport(ctx context.Context, r *Rollout) {
	if s.reports == nil {
		return
	}
	report := s.reports.of(ctx, s.Name())
	outcomes := report.Config
	if r.ToUsers {
		outcomes = report.Users
	}
	for _, o := range outcomes {
		if o.IsOf(r.Sent()) {
			s.Response.Outcome = o
		}
	}
}

// settle passes the site's response on to its directory.
func (s *Site) settle(r *Rollout) {
	if s.Dir == nil || s.Response.State == "" {
		return
	}
	outcome := s.Response.Outcome
	outcome.Revision = r.Revision // a receipt may lack it
	s.DirErr = errors.Join(s.DirErr, s.Dir.End(outcome, r.ToUsers))
}

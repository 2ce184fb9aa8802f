package cli

import (
	"context"
	"strings"
	"testing"
	"time"

	"cistern/agent/uplink/sender"
	"cistern/bridge/downlink"
)

// receipts is a fake upstream that returns a fixed list of delivery receipts.
type receipts struct {
	all []downlink.Receipt
}

func (rs *receipts) Receipt(context.Context) (r downlink.Receipt, err error) {
	if len(rs.all) == 0 {
		return r, context.DeadlineExceeded
	}
	r, rs.all = rs.all[0], rs.all[1:]
	return r, nil
}

func TestReceiptLine(t *testing.T) {
	at := time.Date(2020, 1, 2, 14, 2, 11, 0, time.Local)
	pending := downlink.Receipt{Site: "plant-7", State: downlink.Pending, Time: at}
	delivered := downlink.Receipt{Site: "plant-7", State: downlink.Delivered, Client: "press-7", User: "presses", Time: at.Add(time.Second)}
	expired := downlink.Receipt{Site: "plant-7", State: downlink.Expired, Time: at}
	unknown := downlink.Receipt{Site: "plant-7", State: downlink.Unknown, Time: at}
	declined := downlink.Receipt{Site: "plant-7", State: downlink.Rejected, Client: "press-7", Time: at}
	const first, last = "pending at plant-7 14:02:11", "delivered to press-7 (user presses) 14:02:12"
	for name, test := range map[string]struct {
		all  []downlink.Receipt
		line string
		exit int
	}{
		"repeated": {[]downlink.Receipt{pending, pending, {State: "of a later version"}, delivered}, first + " · " + last, exitOK},
		"expired":  {[]downlink.Receipt{pending, expired}, first + " · expired at plant-7 14:02:11", exitRejected},
		"unknown":  {[]downlink.Receipt{unknown}, "unknown at plant-7 14:02:11", exitUnknown},
		"declined": {[]downlink.Receipt{declined}, "rejected by press-7 14:02:11", exitRejected},
		"waiting":  {[]downlink.Receipt{pending}, first, exitPending},
	} {
		var b strings.Builder
		l := &receiptLine{w: &b, site: "plant-7", isTerminal: true}
		exit := printError(new(strings.Builder), l.follow(t.Context(), &receipts{all: test.all}, new(sender.Command)))
		l.end()
		if got := strings.ReplaceAll(b.String(), "2020-01-02 ", ""); exit != test.exit || !strings.HasSuffix(got, "\r"+test.line+"\x1b[K\n") {
			t.Errorf("%s: got exit code %d and %q", name, exit, got)
		}
	}
	if got := describeReceipt(&delivered, at); got != last {
		t.Errorf("today: got %q", got)
	}
}

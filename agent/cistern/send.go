package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"cistern/agent/desk"
	"cistern/bridge/downlink"
	"cistern/bridge/mqtt/message"
	"cistern/gossip/human"
	"cistern/gossip/metadata"
)

const sendHelp = `Send gives the centre an order for a device: an MQTT message, which the site
fetches and delivers. It prints the receipts as they come.

    $ cistern send press-7/set '{"speed":3}' --site plant-7
    at plant-7 14:02:11 · taken by press-7 14:02:12

The order waits while the site has no uplink, or the device is off. Ending this
command does not take it back. Give an order that must not arrive late an
--expiry:

    $ cistern send door/open '' --expiry 30s

A PAYLOAD of - is read from stdin. The first subscriber that takes the order
ends the command. If there are several, name the one that counts with --device.

The centre is found as by "cistern fleet". The file in --config may also have
the site in [gateway], and [downlink] as the gateways have it. At Kafka the
topic is otherwise cistern.orders.SITE. You need the rights to write this topic
and to read cistern-receipts. An MQTT centre needs MQTT 5, and a file with
[uplink.mqtt] and [downlink].

Exit status: 0 taken by a device, or with --wait 0 by the centre; 5 expired or
refused; 6 no result yet, so the order may still arrive. After any other status
nothing was sent.
`

// sendCommand holds the flags of `cistern send`.
type sendCommand struct {
	centre centreFlags
	desk   deskFlags
	order  desk.Order
	json   bool
}

func newSend() *cobra.Command {
	var s sendCommand
	c := &cobra.Command{
		Use:   "send TOPIC PAYLOAD",
		Short: "send an order to a device, through the centre",
		Long:  sendHelp,
		Args:  arguments(2, 2, "a TOPIC and a PAYLOAD"),
		RunE:  s.run,
	}
	s.centre.add(c)
	s.desk.add(c)
	flags := c.Flags()
	flags.DurationVar(&s.order.Expiry, "expiry", 0, "the `TIME` after which no device gets the order")
	flags.IntVar(&s.order.QoS, "qos", 1, "the `QOS`: 0, 1 or 2")
	flags.BoolVar(&s.order.Retain, "retain", false, "keep it for later subscribers")
	flags.StringVar(&s.order.Device, "device", "", "wait for the device with this client `ID`")
	takeBool(c, "json", &s.json)
	return c
}

// deskFlags holds the flags of commands that send an order.
type deskFlags struct {
	site string
	wait time.Duration
}

func (f *deskFlags) add(c *cobra.Command) {
	c.Flags().StringVar(&f.site, "site", "", "the site's `NAME`, if not that of --config")
	c.Flags().DurationVar(&f.wait, "wait", time.Minute, "the longest `TIME` to wait, or 0 (default 1m)")
	c.Flags().Lookup("wait").DefValue = "0" // the help would print 1m0s
}

func (s *sendCommand) run(c *cobra.Command, args []string) error {
	o := &s.order
	if err := s.readOrder(c, args[0], args[1]); err != nil {
		return err
	}
	cfg, err := s.centre.load(s.desk.site)
	if err != nil {
		return err
	}
	if cfg.Downlink.Topic != "" && len(cfg.Downlink.Allow) > 0 && !cfg.Downlink.Allows(o.Topic) {
		fmt.Fprintf(c.ErrOrStderr(), "note: allow in [downlink] of this file has no filter for %s; the site decides\n", printable(o.Topic))
	}
	centre, err := desk.Open(&cfg)
	if err != nil {
		return usageError("", "%w", err)
	}
	defer centre.Close()
	line := &receiptLine{w: c.OutOrStdout(), site: cfg.Gateway.Site, json: s.json}
	line.isTerminal = onTerminal(line.w) && !s.json
	if err := give(c.Context(), centre, o, s.desk.wait > 0); err != nil {
		return err
	}
	if s.desk.wait <= 0 {
		return line.printSent(o)
	}
	ctx, cancel := context.WithTimeout(c.Context(), s.desk.wait)
	defer cancel()
	defer line.end()
	return line.follow(ctx, centre, o)
}

// readOrder completes and checks the order.
func (s *sendCommand) readOrder(c *cobra.Command, topic, payload string) (err error) {
	o := &s.order
	o.ID, o.Topic, o.Payload = desk.NewID(), topic, []byte(payload)
	switch {
	case !message.IsTopic(topic) || topic[0] == '$':
		return usageError("topics look like press-7/set, without + and #, and without $ in front", "%q is not a topic for a device", topic)
	case o.QoS < 0 || o.QoS > 2:
		return usageError("", "--qos is %d; allowed are 0, 1 and 2", o.QoS)
	case c.Flags().Changed("expiry") && (o.Expiry < time.Second || o.Expiry%time.Second != 0):
		return usageError("leave it out for an order that never expires", "--expiry is %s; allowed are whole seconds, 1s or more", o.Expiry)
	}
	if payload == "-" {
		if o.Payload, err = io.ReadAll(io.LimitReader(c.InOrStdin(), metadata.BatchBytesMax)); err != nil {
			return err
		}
	}
	if len(o.Payload) > downlink.OrderBytesMax {
		return usageError("", "the payload is too large: an order may have %s bytes", human.Count(downlink.OrderBytesMax))
	}
	return nil
}

// give gives an order to the centre. With watch, centre.Receipt then returns its receipts.
func give(ctx context.Context, centre desk.Centre, o *desk.Order, watch bool) (err error) {
	if watch {
		err = centre.Watch(ctx, o.ID)
	}
	if err == nil {
		err = centre.Send(ctx, o)
	}
	if errors.Is(err, desk.ErrUnclear) {
		return &exitError{err, "if you send it again, it may arrive twice; its id in receipts is " + o.ID, exitWaiting}
	}
	return fleetError(err)
}

// receiptLine prints the receipts of an order: on a terminal in one line that grows, otherwise one in each line.
type receiptLine struct {
	w                io.Writer
	site             string
	json, isTerminal bool
	steps            []string
}

// storedLag limits the wait for the receipt "stored" if that of a device has overtaken it.
const storedLag = time.Second

// follow prints the receipts until one ends the order. It returns nil if a device has got the order.
func (l *receiptLine) follow(ctx context.Context, centre desk.Centre, o *desk.Order) error {
	l.draw("waiting for " + l.site)
	for {
		r, err := centre.Receipt(ctx)
		switch isStored := len(l.steps) > 0; {
		case err != nil:
			return stillWaits(o, l.site, isStored, err)
		case r.State == downlink.Stored && !isStored:
			l.print(&r)
			l.draw("waiting for " + cmp.Or(o.Device, "a device"))
		case slices.Contains([]downlink.State{downlink.Taken, downlink.Sent, downlink.Expired, downlink.Refused}, r.State):
			if !isStored && r.Client != "" {
				l.awaitStored(ctx, centre)
			}
			l.print(&r)
			return failureOf(&r)
		}
	}
}

func (l *receiptLine) awaitStored(ctx context.Context, centre desk.Centre) {
	ctx, cancel := context.WithTimeout(ctx, storedLag)
	defer cancel()
	for r, err := centre.Receipt(ctx); err == nil; r, err = centre.Receipt(ctx) {
		if r.State == downlink.Stored {
			l.print(&r)
			return
		}
	}
}

// failureOf returns the error for an order that has expired or was refused, or nil.
func failureOf(r *downlink.Receipt) error {
	what, isFailure := map[downlink.State]string{downlink.Expired: "has expired", downlink.Refused: "is refused"}[r.State]
	if !isFailure {
		return nil
	}
	return &exitError{fmt.Errorf("the order %s: %s", what, printable(r.Reason)), "", exitRefused}
}

// stillWaits returns the error for an order without a result. cause has ended the wait.
func stillWaits(o *desk.Order, site string, isStored bool, cause error) error {
	err := fmt.Errorf("no receipt yet: the order stays at the centre until %s fetches it", site)
	if isStored {
		err = fmt.Errorf("not taken yet: the order stays at %s for devices that have subscribed to it", site)
	}
	if !errors.Is(cause, context.Canceled) && !errors.Is(cause, context.DeadlineExceeded) {
		err = fmt.Errorf("the order is at the centre, but its receipts can't be read: %w", cause)
	}
	end := "it has no expiry"
	if o.Expiry > 0 {
		end = "it expires " + human.Age(o.Expiry) + " after it was sent"
	}
	return &exitError{err, fmt.Sprintf("don't send it again; %s, and its id in receipts is %s", end, o.ID), exitWaiting}
}

// printSent prints that the centre has the order.
func (l *receiptLine) printSent(o *desk.Order) error {
	if l.json {
		return json.NewEncoder(l.w).Encode(map[string]string{"id": o.ID, "site": l.site, "topic": o.Topic})
	}
	return writeLine(l.w, "at the centre for %s, with the id %s", l.site, o.ID)
}

func (l *receiptLine) print(r *downlink.Receipt) {
	step := describeReceipt(r, time.Now())
	l.steps = append(l.steps, step)
	if l.json {
		_ = json.NewEncoder(l.w).Encode(r) // the exit status has the result too
	} else if !l.isTerminal {
		fmt.Fprintln(l.w, step)
	}
}

// draw overwrites the line on a terminal. next is the step that is missing, or "".
func (l *receiptLine) draw(next string) {
	if !l.isTerminal {
		return
	}
	steps := l.steps
	if next != "" {
		steps = append(slices.Clip(steps), newColors(l.w).dim(next))
	}
	fmt.Fprintf(l.w, "\r%s\x1b[K", strings.Join(steps, " · "))
}

// end ends the line on a terminal.
func (l *receiptLine) end() {
	l.draw("")
	if l.isTerminal && len(l.steps) > 0 {
		fmt.Fprintln(l.w)
	}
}

// describeReceipt returns a text like "taken by press-7 14:02:12". The time is by the site's clock. It has a date if that is not today.
func describeReceipt(r *downlink.Receipt, now time.Time) string {
	step := map[downlink.State]string{downlink.Stored: "at", downlink.Taken: "taken by", downlink.Sent: "sent with QoS 0 to",
		downlink.Expired: "expired at", downlink.Refused: "refused by"}[r.State]
	at, layout := r.Time.In(now.Location()), time.TimeOnly
	if at.Format(time.DateOnly) != now.Format(time.DateOnly) {
		layout = time.DateTime
	}
	return fmt.Sprintf("%s %s %s", step, printable(cmp.Or(r.Client, r.Site)), at.Format(layout))
}

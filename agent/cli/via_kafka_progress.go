package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/admin/sitedir"
	"cistern/agent/config/configdata"
	"cistern/agent/rollout/dispatch"
	"cistern/gossip/base/human"
)

// follow reads the sites' reports, and says what they tell about earlier changes.
func (k *kafkaSites) follow(c *cobra.Command) (stop func()) {
	stop = dispatch.Follow(c.Context(), k.all)
	var notes human.Groups
	for _, s := range k.all {
		for _, o := range s.Undone {
			notes.Add(s.Name(), sitedir.Describe(o))
		}
	}
	printGroups(c.ErrOrStderr(), &notes)
	return stop
}

// printGroups prints each message once, after the names of its sites.
func printGroups(w io.Writer, groups *human.Groups) {
	for text, names := range groups.All() {
		writeLine(w, "%s: %s", human.Names(names), human.Printable(text))
	}
}

func (k *kafkaSites) confirm(c *cobra.Command) error {
	return confirmOnTerminal(c, fmt.Sprintf("Send this to %s?", human.Plural(len(k.all), "site")))
}

// run sends a change, and prints its progress to w. The error says how far it has come.
func (k *kafkaSites) run(c *cobra.Command, w io.Writer, r *dispatch.Rollout) error {
	r.Sites = k.all
	isSingle := len(k.all) == 1 && k.unusable == nil
	onSent := r.OnSent
	r.OnSent = func(wave []*dispatch.Site) {
		if onSent != nil {
			onSent(wave)
		}
		switch sent := namesOf(wave, func(s *dispatch.Site) bool { return s.IsSent }); {
		case len(sent) == 0:
		case isSingle:
			writeLine(w, "revision %d was sent to Kafka, as %s", r.Revision, r.Label)
		default:
			writeLine(w, "revision %d was sent to %s", r.Revision, human.Names(sent))
		}
	}
	r.OnDone = func(wave []*dispatch.Site) {
		var results, warnings human.Groups
		for _, s := range wave {
			isInError := isSingle && (s.Response.State == "" || s.Response.HasFailed())
			if !isInError {
				results.Add(s.Name(), describeResult(s, r.Revision))
			}
			if s.DirErr != nil {
				warnings.Add(s.Name(), fmt.Sprintf("warning: its directory is not up to date, so correct that by hand before you make a card: %v", s.DirErr))
			}
		}
		printGroups(w, &results)
		printGroups(c.ErrOrStderr(), &warnings)
	}
	stopped := r.Run(c.Context())
	if isSingle {
		return cmp.Or(stopped, singleResult(w, r))
	}
	return k.summarize(w, r.Label, stopped, r.Wait > 0)
}

func namesOf(sites []*dispatch.Site, selects func(*dispatch.Site) bool) (names []string) {
	for _, s := range sites {
		if selects(s) {
			names = append(names, s.Name())
		}
	}
	return names
}

func describeResult(s *dispatch.Site, revision int64) string {
	o := s.Response.Outcome
	switch {
	case !s.IsSent:
		failure := classify(s.Err)
		return strings.TrimSuffix(fmt.Sprintf("not sent: %v; %s", failure.err, failure.hint), "; ")
	case o.State == "" && s.Err != nil:
		return fmt.Sprintf("no response: %v", s.Err)
	case o.State == "" && s.Report.IsOffline:
		return "offline, and will fetch it from Kafka"
	case o.State == "":
		return "no response yet"
	}
	if s.Response.WasNotSet {
		return "nothing to unset"
	}
	o.Revision = revision
	o.Label = ""
	if s.Response.Detail != "" {
		o.Reason += " (" + s.Response.Detail + ")"
	}
	return describeOutcome(o)
}

// singleResult returns the error of a change to one site. A rollout that has started is a success.
func singleResult(w io.Writer, r *dispatch.Rollout) error {
	s := r.Sites[0]
	hint := "`cistern fleet --site " + s.Name() + "` shows the result"
	switch {
	case !s.IsSent:
		return s.Err
	case s.Response.HasFailed():
		return &exitError{fmt.Errorf("%s: %s", s.Name(), describeResult(s, r.Revision)), "", exitRejected}
	case s.Response.State == configdata.Committed:
		return nil
	case s.IsWaiting() && s.Err != nil:
		return &exitError{s.Err, hint, exitPending}
	case s.IsWaiting() && r.Wait > 0:
		return &exitError{fmt.Errorf("%s has not responded yet", s.Name()), "the site fetches the change and applies it automatically; " + hint, exitPending}
	}
	return writeLine(w, "%s", hint)
}

// summarize prints the state of a change to many sites. It returns an error unless all have it, or were only meant to be sent it.
func (k *kafkaSites) summarize(w io.Writer, label string, stopped error, hasWaited bool) error {
	committed := namesOf(k.all, func(s *dispatch.Site) bool { return s.Response.State == configdata.Committed })
	failed := namesOf(k.all, func(s *dispatch.Site) bool { return s.Response.HasFailed() })
	waiting := namesOf(k.all, func(s *dispatch.Site) bool { return s.IsWaiting() || s.Response.State == configdata.RollingOut })
	unsent := namesOf(k.all, func(s *dispatch.Site) bool { return !s.IsSent })
	writeLine(w, "%s is committed at %d of %s", label, len(committed), human.Plural(len(k.all), "site"))
	var problems []string
	add := func(text string, names []string) {
		if len(names) > 0 {
			problems = append(problems, text+" "+human.Names(names))
		}
	}
	add("it has failed at", failed)
	add("it was not sent to", unsent)
	add("it is waiting for", waiting)
	result := &exitError{errors.Join(errors.New(strings.Join(problems, "; ")), k.unusable), "`cistern fleet` shows the rollout", exitPending}
	switch {
	case len(problems) == 0 && k.unusable == nil:
		return nil
	case len(problems) == 0:
		return &exitError{k.unusable, "correct that, and repeat the command", exitUnknown}
	case len(failed) > 0:
		result.code = exitRejected
	case len(unsent) > 0 || k.unusable != nil:
		result.code = exitUnknown
	case !hasWaited:
		return writeLine(w, "%s", result.hint)
	default:
		result.hint = "they fetch the change and apply it automatically; " + result.hint
	}
	if stopped != nil {
		result.hint = fmt.Sprintf("the rollout has stopped (%v). Correct the cause and repeat the command, which then tries those sites last", stopped)
	}
	return result
}

package fleet

import (
	"strings"
	"testing"

	"cistern/agent/api"
)

func TestAdaptCommands(t *testing.T) {
	shells := [...]Shell{
		{Flags: map[string]string{AnyGateway: "", "g1": "", "g2": " --gateway g2"}},                              // a workstation
		{Flags: map[string]string{AnyGateway: "", "g1": ""}, Sudo: true, Place: "on g1", LacksOperatorKey: true}, // the web UI
		{}, // the fleet view
	}
	for _, c := range []struct {
		hint, command, affected string
		want                    [len(shells)]string
	}{
		{"Do:", "cistern dismiss", "g2", [...]string{
			"Do: cistern dismiss", "Do (run on g1): sudo cistern dismiss", "Do (run at the site): cistern dismiss"}},
		{"Do:", "cistern check", "g2", [...]string{
			"Do: cistern check --gateway g2", "Do (run on g2): sudo cistern check", "Do (run on g2): sudo cistern check"}},
		{"Do:", "cistern check", "g2 g1", [...]string{
			"Do: cistern check", "Do (run on g1): sudo cistern check", "Do (run on each affected gateway): sudo cistern check"}},
		{"Do:", "cistern user add x", "g1", [...]string{
			"Do: cistern user add x", "Do (run on your workstation): cistern user add x", "Do (run at the site): cistern user add x"}},
		{"Do:", "cistern verify", "g1", [...]string{
			"Do: cistern verify", "Do: sudo cistern verify", "Do: cistern verify"}},
		{"Do:", "sudo reboot", "g2", [...]string{
			"Do (run on g2): sudo reboot", "Do (run on g2): sudo reboot", "Do (run on g2): sudo reboot"}},
		{"`cistern devices`, `cistern site`", "", "g1", [...]string{
			"`cistern devices`, `cistern site`", "`sudo cistern devices` (on g1), `sudo cistern site`", "`cistern devices` (at the site), `cistern site`"}},
		{"`cistern site remove` on it", "", "g1", [...]string{
			"`cistern site remove` on it", "`cistern site remove` on it", "`cistern site remove` on it"}},
	} {
		for i, shell := range shells {
			p := Problem{Warning: api.Warning{Hint: c.hint, Command: c.command}, Details: []string{c.hint}}
			for name := range strings.FieldsSeq(c.affected) {
				p.Gateways = append(p.Gateways, Affected{Name: name})
			}
			v := View{Gateway: "g1", Problems: []Problem{p}}
			v.AdaptCommands(shell)
			p = v.Problems[0]
			if got := strings.TrimSpace(p.Hint + " " + p.Command); got != c.want[i] {
				t.Errorf("shell %d: got %q, want %q", i, got, c.want[i])
			}
			if c.command == "" && p.Details[0] != c.want[i] {
				t.Errorf("shell %d: got the detail %q, want %q", i, p.Details[0], c.want[i])
			}
		}
	}
}

//go:build e2e

package main

import (
	"encoding/json"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

// trial says how to try a suggested command on a healthy site. A command without one must succeed as it is.
type trial struct {
	args string // what the reader adds; --yes stands for the response to a prompt
	// refusal matches the error of a command that has reached the site, but is only for the fault that its warning is about.
	refusal string
	// place is set for a command that can't work everywhere. The text must then have it right after the command.
	place string
}

var trials = map[string]trial{
	"cistern board":       {place: " on the gateway"},
	"cistern operator":    {place: " on your workstation"},
	"cistern site remove": {place: " on ", args: "--config $GATEWAY_CONFIG --dry-run", refusal: "running"},

	"cistern verify": {args: "--brokers $BROKERS"}, // TestSuggestedCommands checks that the hints say so
	"cistern fleet":  {args: "--brokers $BROKERS"},

	"cistern bundle": {args: "--out $(mktemp -u)"},
	"cistern config set stream.NAME.OPTION=VALUE":             {args: "--yes --force"},
	"cistern config unset OPTION":                             {args: "--yes --force"},
	"cistern drain replay --records previous-cluster":         {refusal: "no stored record went to a previous cluster"},
	"cistern drain skip STREAM/PARTITION --to OFFSET":         {refusal: "nothing to skip"},
	"cistern drain skip cistern.dlq --to end":                 {args: "--yes"},
	"cistern partitions elect --unclean":                      {refusal: "all partitions have a leader"},
	"cistern site remove NAME":                                {args: "--dry-run", refusal: "is alive"},
	"cistern site remove g2":                                  {args: "--dry-run", refusal: "is alive"},
	"cistern tail --stream cistern.dlq --from beginning":      {args: "--follow=false"},
	"cistern tail --stream cistern.rejected --from beginning": {args: "--follow=false"},
	"cistern user add USER":                                   {args: "--generate"},
	"cistern user sign":                                       {args: "--yes"},
	"cistern user sign NAME":                                  {args: "--yes"},
}

// placeholders fills in the capitals of a command, and the names of the examples in messages.txt.
var placeholders = strings.NewReplacer(
	"stream.NAME.OPTION=VALUE", "stream.mqtt.partitions=3", "OPTION", "stream.mqtt.partitions",
	"STREAM/PARTITION", "mqtt/0", "OFFSET", "0", " ID", " boiler", "USER", "anna", "sign NAME", "sign anna",
	"NAME", "gateway-2", " g1", " gateway-2", " g2", " gateway-2")

// otherPrograms lists what is in backquotes but not run: it changes the host, or the Kafka cluster that it names.
// Package fleet adds the place to commands that start with sudo.
var otherPrograms = regexp.MustCompile(`^(sudo |timedatectl$|-v cistern:|make docs$|mosquitto_pub -h |kafka-configs.sh --bootstrap-server )`)

// suggestions returns the commands of all warnings, each with the texts that follow it. TestMessages in package fleet
// ensures that messages.txt has every sentence.
func suggestions(t *testing.T) map[string][]string {
	all := map[string][]string{}
	for _, d := range api.Definitions {
		if d.Command != "" {
			all[d.Command] = append(all[d.Command], "")
		}
		if strings.Contains(d.Hint+d.Command, "cistern verify") && !strings.Contains(d.Hint, "on a gateway or with --brokers") {
			t.Errorf("the hint of %s does not say how verify finds Kafka", d.Code)
		}
	}
	messages, err := os.ReadFile("../../../agent/fleet/testdata/messages.txt")
	await.NoError(t, err)
	for line := range strings.Lines(string(messages)) {
		parts := strings.Split(line, "`")
		for i := 1; i+1 < len(parts); i += 2 {
			all[parts[i]] = append(all[parts[i]], parts[i+1])
		}
	}
	maps.DeleteFunc(all, func(command string, _ []string) bool { return otherPrograms.MatchString(command) })
	return all
}

// terminal is a place from which an operator runs commands, in an empty directory.
type terminal struct {
	name  string
	env   []string
	flags string // that select the gateway
}

// run runs a command line in a shell.
func (term terminal) run(t *testing.T, line string) (string, error) {
	c := exec.CommandContext(await.Context(t), "sh", "-c", line)
	c.Dir, c.Env = t.TempDir(), term.env
	out, err := c.CombinedOutput()
	return string(out), err
}

// adapt returns a command as `cistern status` shows it in the terminal.
func (term terminal) adapt(command string) string {
	v := fleet.View{Gateway: "g", Problems: []fleet.Problem{{Warning: api.Warning{Command: command}, Gateways: []fleet.Affected{{Name: "g"}}}}}
	v.AdaptCommands(fleet.Shell{Flags: map[string]string{fleet.AnyGateway: term.flags, "g": term.flags}})
	return v.Problems[0].Command
}

// TestSuggestedCommands runs the commands that warnings suggest, in the playground and from a workstation.
func TestSuggestedCommands(t *testing.T) {
	t.Parallel()
	bin, home := t.TempDir(), t.TempDir()
	await.NoError(t, rig.Build(t.Context(), "../../..", bin, "cistern/agent/cistern"))
	p := &playground{options: options{cistern: filepath.Join(bin, "cistern")}}
	t.Cleanup(p.close)
	await.NoError(t, p.start(t.Context()))
	first := p.site.Gateways[0]
	d, err := first.Status(t.Context())
	await.NoError(t, err)
	address := d.Site.Self().Address
	keyFile := filepath.Join(filepath.Dir(first.ConfigFile()), "..", "site.key")

	env := []string{"PATH=" + bin + ":" + os.Getenv("PATH"), "HOME=" + home, "TMPDIR=" + home, "EDITOR=true",
		"BROKERS=" + p.upstream.brokers, "GATEWAY_CONFIG=" + first.ConfigFile()}
	local := terminal{"playground", env, " --data " + p.data}
	workstation := terminal{"workstation", append(slices.Clone(env), "CISTERN_GATEWAY="+address, "CISTERN_KEY_FILE="+keyFile), ""}
	withFlags := terminal{"workstation with flags", env, " --gateway " + address + " --key-file " + keyFile}

	t.Run("an outage", func(t *testing.T) {
		p.toggleUplink()
		defer p.toggleUplink()
		var suggested []string
		for _, term := range []terminal{local, workstation, withFlags} {
			await.True(t, func() bool {
				out, _ := term.run(t, "cistern status"+term.flags)
				suggested = regexp.MustCompile(`(?s)UPLINK_DOWN.*?:\n +\$ ([^\n]+)`).FindStringSubmatch(out)
				return suggested != nil && !strings.Contains(suggested[0], "(run ")
			}, "UPLINK_DOWN with a command for the %s", term.name)
			if out, _ := term.run(t, suggested[1]); !strings.Contains(out, "FAILED") || !strings.Contains(out, p.uplink.Address()) {
				t.Errorf("%s: %s: got\n%s\nwant a failure at the proxy", term.name, suggested[1], out)
			}
		}
		var problem fleet.Problem
		await.True(t, func() bool { return findInWebUI(t, p.web, api.UplinkDown, &problem) }, "UPLINK_DOWN in the web UI")
		if out, _ := local.run(t, problem.Command); !strings.Contains(out, "FAILED") || !strings.HasSuffix(problem.Hint, "(run on gateway-1):") {
			t.Errorf("the web UI says %s %s: got\n%s\nwant a place, and a failed step", problem.Hint, problem.Command, out)
		}
	})

	await.True(t, func() bool {
		_, err := local.run(t, "cistern verify --brokers $BROKERS")
		return err == nil
	}, "reports that show the site as complete")
	all := suggestions(t)
	for command := range trials {
		if all[command] == nil {
			t.Errorf("no warning suggests %s any more: remove its trial", command)
		}
	}
	for _, term := range []terminal{local, workstation} {
		for _, command := range slices.Sorted(maps.Keys(all)) { // this evacuates before the undo, and adds a user before signing it
			trial := trials[command]
			line := placeholders.Replace(command)
			if trial.place == "" {
				line = term.adapt(line)
			} else if slices.ContainsFunc(all[command], func(after string) bool { return !strings.HasPrefix(after, trial.place) }) {
				t.Errorf("%s is followed by %q, want %q", command, all[command], trial.place)
			}
			out, err := term.run(t, line+" "+trial.args)
			if isRefused := trial.refusal != "" && strings.Contains(out, trial.refusal); err != nil && !isRefused {
				t.Errorf("%s: %s: %v\n%s", term.name, line, err, out)
			}
		}
	}
}

// findInWebUI reports whether the web UI shows a problem with this code, and stores it in found.
func findInWebUI(t *testing.T, address string, code api.Code, found *fleet.Problem) bool {
	response, err := http.Get("http://" + address + "/api/v1/fleet")
	await.NoError(t, err)
	defer response.Body.Close()
	var v struct{ Problems []fleet.Problem }
	await.NoError(t, json.NewDecoder(response.Body).Decode(&v))
	i := slices.IndexFunc(v.Problems, func(p fleet.Problem) bool { return p.Code == code })
	if i >= 0 {
		*found = v.Problems[i]
	}
	return i >= 0
}

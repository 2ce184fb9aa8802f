package cli

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"cistern/agent/api"
	"cistern/gossip/base/human"
	"cistern/gossip/base/sys"
)

// printSettings prints what to type into a device's firmware, and which topics it may use. in may be nil. cardFile is the
// result of userTarget.cardFile.
func printSettings(w io.Writer, name string, in *api.AuthInfo, cardFile string) {
	if in == nil {
		writeLine(w, "Its topics also depend on acl_file in [mqtt] of the gateway.")
		return
	}
	if in.Broker.Host != "" {
		printBroker(w, name, &in.Broker, cardFile)
	}
	printRules(w, name, in)
	if !in.OnNetwork {
		writeLine(w, "No listener accepts passwords from the network yet. Add one with `cistern config edit`:")
		fmt.Fprint(w, "  [[mqtt.listener]]\n  address = \":1883\"\n")
	}
}

func printBroker(w io.Writer, name string, e *api.Broker, cardFile string) {
	row := func(label, value string) { fmt.Fprintf(w, "  %-10s %s\n", label, human.Printable(value)) }
	var ports []string
	if e.TLSPort != "" {
		ports = append(ports, e.TLSPort+" with TLS")
	}
	if e.PlainPort != "" {
		ports = append(ports, e.PlainPort+" without TLS")
	}
	writeLine(w, "Enter this in its MQTT settings; docs/guides/devices.md has each firmware's fields:")
	row("host", e.Host)
	if e.VIP != "" && e.VIP != e.Host {
		row("or address", e.VIP)
	}
	row("port", strings.Join(ports, ", or "))
	if ca := filepath.Join(filepath.Dir(cardFile), "ca.pem"); e.TLSPort != "" && cardFile != "" {
		if _, err := os.Stat(ca); err == nil {
			row("CA", ca)
		}
	}
	row("user", name)
	row("client ID", name)
	row("topic", name)
}

// printRules prints the rules that apply to a user, and how to add some if it has none of its own.
func printRules(w io.Writer, name string, in *api.AuthInfo) {
	example := "cistern user add " + sys.ShellQuote(name) + " --topic 'plant/line3/#'"
	switch {
	case in.ACLFile == "" && len(in.Rules) == 0:
		writeLine(w, "It may use all topics: the gateway has no acl_file. To limit it, run `%s`.", example)
	case len(in.Rules) == 0:
		writeLine(w, "It may use no topic. To allow some, run `%s`.", example)
	default:
		writeLine(w, "It may use these topics:")
		for _, rule := range in.Rules {
			fmt.Fprintf(w, "  %s\n", human.Printable(rule))
		}
		if !in.HasOwnRules {
			writeLine(w, "For more, run `%s`.", example)
		}
	}
	if in.ACLProblem != "" {
		writeLine(w, "Warning: %s", in.ACLProblem)
	}
}

package fleet

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"cistern/gossip/base/sys"
)

// The texts of warnings suggest commands in a general form: in Warning.Command, or in backquotes. This file adapts them
// to their reader, so that each either works as it is shown, or says where to run it. In a text,
//
//   - a command that starts with sudo is for the host of the affected gateway;
//   - a command that is followed by its place, as in "`cistern operator` on your workstation", stays as it is.
//
// TestSuggestedCommands in cross/demo/playground runs them all.

// Shell describes how the reader of a View runs commands. With the zero value, the reader reaches no gateway.
type Shell struct {
	// Flags lists the gateways that commands can reach, by name or as AnyGateway, each with flags such as " --data DIR".
	Flags map[string]string

	Place            string // where the shell is, such as "on gateway-1"; "" if the view is read in it
	Sudo             bool   // commands need root
	LacksOperatorKey bool   // the site has operators, and the shell is on a gateway
}

// AnyGateway is the key in Shell.Flags for commands that concern the whole site.
const AnyGateway = ""

// The beginnings of commands that need more than a connection to any gateway of the site.
var (
	upstreamCommands = []string{"cistern verify", "cistern fleet"} // their hints say how to reach Kafka
	operatorCommands = []string{"cistern user ", "cistern config "}
)

// quotedCommand matches a command in a text, and the start of its place if that follows.
var quotedCommand = regexp.MustCompile("`((?:sudo|cistern) [^`]+)`( on | against | from each | without a name)?")

// AdaptCommands rewrites the commands in the texts of the problems for a shell. Call it at most once.
func (v *View) AdaptCommands(s Shell) {
	for p := range withConsequences(v.Problems) {
		for i, text := range p.Details {
			p.Details[i] = s.adaptText(text, v.Gateway, p)
		}
		p.Hint = s.adaptText(p.Hint, v.Gateway, p)
		if p.Command == "" {
			continue
		}
		var place string
		if p.Command, place = s.adapt(p.Command, v.Gateway, p); place != "" {
			p.Hint = strings.TrimSuffix(p.Hint, ":") + " (run " + place + "):"
		}
	}
}

// adaptText adapts the commands in a text. It does not repeat their place.
func (s *Shell) adaptText(text, gateway string, p *Problem) string {
	lastPlace := ""
	return quotedCommand.ReplaceAllStringFunc(text, func(match string) string {
		parts := quotedCommand.FindStringSubmatch(match)
		if hasPlace := parts[2] != "" || strings.Contains(match, " --data "); hasPlace {
			return match
		}
		command, place := s.adapt(parts[1], gateway, p)
		if place == "" || place == lastPlace {
			return "`" + command + "`"
		}
		lastPlace = place
		return "`" + command + "` (" + place + ")"
	})
}

// adapt returns a command for the problem p as the reader has to type it, and where; "" stands for the reader's
// terminal. gateway is the one that the view comes from, or "".
func (s *Shell) adapt(command, gateway string, p *Problem) (adapted, place string) {
	isOneOf := func(prefixes ...string) bool {
		return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(command, prefix) })
	}
	adapted = s.program() + strings.TrimPrefix(command, "cistern")
	switch {
	case isOneOf("sudo "):
		return command, "on " + p.hosts()
	case isOneOf(upstreamCommands...):
		return adapted, ""
	case isOneOf(operatorCommands...) && s.LacksOperatorKey:
		return command, "on your workstation"
	case isOneOf("cistern check"): // each gateway has its own result
		if p.indexOf(gateway) < 0 {
			gateway = p.Gateways[0].Name
		}
		if flags, isReachable := s.Flags[gateway]; isReachable {
			return adapted + flags, s.Place
		}
		return "sudo " + command, "on " + p.hosts()
	}
	if flags, isReachable := s.Flags[AnyGateway]; isReachable {
		return adapted + flags, s.Place
	}
	return command, "at the site"
}

// program returns the start of a command. A binary that was started by its path may not be in $PATH.
func (s *Shell) program() string {
	name := "cistern"
	if strings.HasPrefix(filepath.Base(os.Args[0]), name) {
		name = sys.ShellQuote(os.Args[0])
	}
	if s.Sudo {
		return "sudo " + name
	}
	return name
}

// hosts names the gateway that has the problem, if there is only one.
func (p *Problem) hosts() string {
	if len(p.Gateways) == 1 && plainName.MatchString(p.Gateways[0].Name) {
		return p.Gateways[0].Name
	}
	return "each affected gateway"
}

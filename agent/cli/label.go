package cli

import (
	"encoding/json"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"cistern/agent/config/configdata"
	"cistern/bridge/auth/operator"
)

// labelFlag is the name of a change in `cistern fleet`.
type labelFlag string

func (f *labelFlag) add(c *cobra.Command) {
	c.Flags().Var(f, "label", "the `NAME` of this change in \"cistern fleet\"")
}

func (*labelFlag) Type() string     { return "string" }
func (f *labelFlag) String() string { return string(*f) }

var notInLabel = regexp.MustCompile(`[^A-Za-z0-9._-]+`)

func (f *labelFlag) Set(text string) error {
	if text == "" || len(text) > configdata.MaxLabelBytes || notInLabel.MatchString(text) {
		return usageError("", "a label has 1 to %d letters, digits, dots, dashes and underscores", configdata.MaxLabelBytes)
	}
	*f = labelFlag(text)
	return nil
}

// or returns the flag's value, or else a name and a few digits that depend on the content of the change. The same change thus gets the
// same label, however many commands it takes to reach all sites. key, which may be nil, keeps readers of the reports from testing
// guesses at a secret in the content.
func (f labelFlag) or(name string, content any, key *operator.Key) string {
	if f != "" {
		return string(f)
	}
	const digits = 6
	text, _ := json.Marshal(content) // only strings
	if key != nil {
		text = []byte(key.Sign("cistern label 1", text))
	}
	name = strings.Trim(notInLabel.ReplaceAllString(name, "-"), "-")
	name = name[:min(len(name), configdata.MaxLabelBytes-1-digits)]
	return strings.TrimPrefix(name+"-"+configdata.Checksum(text)[:digits], "-")
}

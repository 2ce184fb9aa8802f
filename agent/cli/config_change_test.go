package cli

import (
	"bytes"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"cistern/agent/config/configdata"
	"cistern/bridge/auth/operator"
	"cistern/gossip/base/await"
)

// A stolen gateway may return a forged site config, which the operator would sign along with the next change.
func TestConfirmUnsigned(t *testing.T) {
	own, err := operator.Generate("anna")
	await.NoError(t, err)
	other, err := operator.Generate("ben")
	await.NoError(t, err)
	if err := confirmUnsigned(&cobra.Command{}, new(configdata.Document), own); err != nil {
		t.Errorf("no site config yet: %v", err)
	}
	for name, test := range map[string]struct {
		signer, key *operator.Key
		revision    int64
		response    string
		wantAsk     bool
		wantErr     bool
	}{
		"own config":             {own, own, 3, "", false, false},
		"revision 0":             {nil, own, 0, "no\n", true, true},
		"operator without a key": {nil, nil, 3, "", false, false},
		"other operator":         {other, own, 3, "sign\n", true, false},
		"other operator, no":     {other, own, 3, "\n", true, true},
		"no signature":           {nil, own, 3, "no\n", true, true},
	} {
		d := &configdata.Document{Revision: test.revision, Text: "[uplink.kafka]\nbrokers = ['thief\x1b[2K']\n",
			Files: map[string]configdata.File{"users": configdata.NewFile([]byte("evil"))}}
		if test.signer != nil {
			d.Sign(test.signer)
		}
		var out bytes.Buffer
		c := &cobra.Command{}
		c.SetContext(t.Context())
		c.SetIn(strings.NewReader(test.response))
		c.SetErr(&out)
		if err := confirmUnsigned(c, d, test.key); (err != nil) != test.wantErr {
			t.Errorf("%s: got error %v, want one: %t", name, err, test.wantErr)
		}
		isShown := strings.Contains(out.String(), `brokers = ['thief\x1b[2K']`) && strings.Contains(out.String(), "file users, SHA-256 ")
		if isShown != test.wantAsk || strings.Contains(out.String(), "\x1b") {
			t.Errorf("%s: got output %q", name, out.String())
		}
	}
}

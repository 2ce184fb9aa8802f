package tail

import (
	"encoding/csv"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/bridge/record"
	"cistern/gossip/base/await"
)

// Whatever a device chooses is safe in every column, and numbers stay numbers.
func TestCSV(t *testing.T) {
	cells := map[string]string{
		`=cmd|'/c calc'!A0`: `'=cmd|'/c calc'!A0`, "+A1": "'+A1", "-2+3": "'-2+3", "@SUM(A1)": "'@SUM(A1)", "＝1": "'＝1", "-inf": "'-inf",
		" =1": "' =1", "\t=1": "'\t=1", "\r=1": "'\r'=1", "-5\n+A1": "'-5\n'+A1",
		"a;=1": "a;'=1", `a;"=1"`: `a;'"=1"`, "a\n@b;-c": "a\n'@b;'-c",
		"\xff\x00": "base64:/wA=", "\x1b[2J": "base64:G1sySg==", "base64:x": "base64:YmFzZTY0Ong=",
	}
	for _, unchanged := range []string{"", "-5", "-0.25", "-1.5e-3", "-.5", "+3", "-7\n", "21.5;-3.2", "a,=1", `"=1"`, "a\rb", "21 °C", "{\n\t\"@id\": -1\n}"} {
		cells[unchanged] = unchanged
	}
	at := time.Date(2026, 3, 1, 15, 0, 7, 250e6, time.FixedZone("", 3600))
	for text, want := range cells {
		var out strings.Builder
		rows, err := NewCSV(&out)
		await.NoError(t, err)
		r := &api.TailRecord{Time: at, Stream: "mqtt", Partition: 2, Offset: 1 << 40, Topic: text, Key: text, TimeUncertain: true,
			Headers: []api.TailHeader{{Key: record.HeaderClient, Value: text}}}
		r.SetValue([]byte(text))
		await.NoError(t, rows.Write(r))
		await.NoError(t, rows.WriteIncomplete(errors.New("one\nand, two")))

		got, err := csv.NewReader(strings.NewReader(out.String())).ReadAll()
		await.NoError(t, err)
		if diff := cmp.Diff([][]string{
			{"\uFEFFtime_utc", "topic", "value", "stream", "partition", "offset", "key", "client", "time_note"},
			{"2026-03-01 14:00:07.250", want, want, "mqtt", "2", "1099511627776", want, want, "uncertain"},
			{"INCOMPLETE", "one; and, two", "", "", "", "", "", "", ""},
		}, got); diff != "" {
			t.Errorf("%q (-want +got):\n%s", text, diff)
		}
	}
}

package users

import (
	"math"
	"testing"
	"time"

	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/userlist"
	"cistern/gossip/base/await"
)

func TestChangeRevision(t *testing.T) {
	own, err := operator.Generate("")
	await.NoError(t, err)
	other, err := operator.Generate("")
	await.NoError(t, err)
	signed := func(k *operator.Key, revision uint64) userlist.Entry {
		row := operator.Row{Table: userlist.Table, Site: "s", Key: "u", Value: []byte("hash"), Revision: revision}
		return userlist.Entry{Name: "u", Revision: revision, Row: string(k.Seal(row))}
	}
	for name, test := range map[string]struct {
		old  userlist.Entry
		want uint64 // 0 if an error is expected
	}{
		"new":                            {userlist.Entry{}, 1000},
		"without signature":              {userlist.Entry{Name: "u", Row: "hash"}, 1000},
		"revision of an earlier version": {signed(other, 7), 1000},
		"changed in the same second":     {signed(other, 1000), 1001},
		"clock is behind that of others": {signed(other, 5000), 5001},
		"forged revision":                {signed(other, 1000+86401), 0},
		"forged revision of own row":     {userlist.Entry{Name: "u", Revision: 1 << 40, Row: signed(own, 7).Row}, 0},
		"highest revision":               {signed(other, math.MaxUint64), 0},
		"own clock was wrong before":     {signed(own, 1<<40), 1<<40 + 1},
	} {
		l := &userlist.List{Site: "s", Users: []userlist.Entry{test.old}}
		c, err := l.Change("u", "new", own, time.Unix(1000, 0))
		if got := operator.Revision([]byte(c.Value)); got != test.want || (err == nil) != (test.want > 0) {
			t.Errorf("%s: got revision %d, %v, want %d", name, got, err, test.want)
		}
	}
}

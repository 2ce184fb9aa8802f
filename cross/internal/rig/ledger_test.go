package rig

import (
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// In each case, messages 1 to 4 on topic t are published, and 1 to 3 are acknowledged.
func TestCompare(t *testing.T) {
	cases := []struct {
		name     string
		upstream []string // topic and number of each record
		want     Result
	}{
		{"all, including the unacknowledged one", []string{"t 1", "t 2", "t 3", "t 4"}, Result{Arrived: 4, ArrivedUnacked: 1}},
		{"only the acknowledged ones", []string{"t 1", "t 2", "t 3"}, Result{Arrived: 3}},
		{"one is missing", []string{"t 1", "t 3"}, Result{Arrived: 2, Lost: 1, Example: "lost: t number 2"}},
		{"one is duplicated", []string{"t 1", "t 2", "t 2", "t 3"}, Result{Arrived: 4, Duplicated: 1, Example: "duplicated: t number 2"}},
		{"an old one is repeated after newer ones", []string{"t 1", "t 2", "t 3", "t 1"}, Result{Arrived: 4, Duplicated: 1, Example: "duplicated: t number 1"}},
		{"two are in the wrong order", []string{"t 2", "t 1", "t 3"}, Result{Arrived: 3, Reordered: 1, Example: "out of order: t number 1"}},
		{"a number that was not published", []string{"t 1", "t 2", "t 3", "t 5"}, Result{Arrived: 4, Invented: 1, Example: "invented: t number 5"}},
		{"a topic that was not published", []string{"u 1", "t 1", "t 2", "t 3"}, Result{Arrived: 4, Invented: 1, Example: "invented: u number 1"}},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			l := NewLedger()
			for seq := range int64(4) {
				l.Published("t", seq+1, payload("t", seq+1))
			}
			for seq := range int64(3) {
				l.Acked("t", seq+1)
			}
			l.Abandoned()
			got, err := l.Compare(func(visit func(string, []byte)) error {
				for _, s := range c.upstream {
					var topic string
					var seq int64
					if _, err := fmt.Sscan(s, &topic, &seq); err != nil {
						return err
					}
					visit(topic, payload(topic, seq))
				}
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
			c.want.Tally, c.want.Topics = Tally{4, 3, 1}, 1
			if n := got.Lost + got.Duplicated + got.Reordered + got.Invented; int64(len(got.Faults)) != n {
				t.Errorf("got %d faults in the list, want %d", len(got.Faults), n)
			}
			got.Faults = nil
			if diff := cmp.Diff(c.want, got); diff != "" {
				t.Errorf("result (-want +got):\n%s", diff)
			}
			if got.OK() != (c.want.Example == "") {
				t.Errorf("OK() = %v, want %v", got.OK(), !got.OK())
			}
		})
	}
}

func TestCompareCountsChangedPayloadAsInvented(t *testing.T) {
	l := NewLedger()
	l.Published("t", 1, payload("t", 1))
	l.Acked("t", 1)
	v, err := l.Compare(func(visit func(string, []byte)) error {
		visit("t", []byte(`{"seq":1,"value":"another"}`))
		return nil
	})
	if err != nil || v.Invented != 1 || v.Lost != 1 {
		t.Errorf("got %+v, %v, want 1 invented and 1 lost", v, err)
	}
}

func payload(topic string, seq int64) []byte {
	return fmt.Appendf(nil, `{"seq":%d,"of":%q}`, seq, topic)
}

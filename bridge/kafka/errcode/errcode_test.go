package errcode

import (
	"errors"
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
)

// Each error has a distinct code, so the mapping round-trips.
func TestCodesAreUnique(t *testing.T) {
	for _, c := range codes {
		if got := Error(Of(fmt.Errorf("stream s/0: %w", c.err))); got != c.err {
			t.Errorf("the code of %v is decoded as %v", c.err, got)
		}
	}
	if got := Of(errors.New("other")); got != kerr.UnknownServerError.Code || Error(got) != nil || Of(nil) != 0 {
		t.Errorf("an unknown error has the code %d, want UNKNOWN_SERVER_ERROR", got)
	}
}

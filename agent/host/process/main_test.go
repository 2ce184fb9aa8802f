package process

import (
	"testing"

	"cistern/gossip/base/leaktest"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

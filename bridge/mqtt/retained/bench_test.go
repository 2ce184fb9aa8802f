package retained

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/ingest"
)

// BenchmarkCollect measures the time per log record, without and with the retain flag. On a 2 GHz core it is
// 0.3 µs and 3.4 µs, respectively.
func BenchmarkCollect(b *testing.B) {
	for _, retain := range []bool{false, true} {
		b.Run(fmt.Sprint("retain=", retain), func(b *testing.B) {
			store, err := segstore.Open(segstore.Config{Dir: b.TempDir(), Logger: slog.New(slog.DiscardHandler)})
			if err != nil {
				b.Fatal(err)
			}
			defer store.Close()
			if err := store.PutStream(metadata.DefaultStreamConfig("mqtt")); err != nil {
				b.Fatal(err)
			}
			records := ingest.New(ingest.Config{Store: store})
			p := metadata.PartitionID{Stream: "mqtt"}
			done := make(appendResult, 1000)
			var m record.Mapper
			for n := range 100_000 {
				publish := packet.Publish{QoS: 1, Retain: retain, Payload: fmt.Appendf(nil, `{"temperature":%d.%d,"humidity":%d,"battery":97,"linkquality":%d}`, n%40, n%10, n%100, n%255)}
				r := m.ToRecord(&publish, &record.Options{Key: fmt.Appendf(nil, "plant/line%d/sensor%d", n%7, n%2000)}, time.Now())
				if err := records.Append(b.Context(), p, r, done, 0); err != nil {
					b.Fatal(err)
				}
				if n%1000 == 999 {
					for range 1000 {
						<-done
					}
				}
			}
			records.Close()
			log := store.Log(p)
			x := New(Config{Store: store})
			b.ResetTimer()
			for left := b.N; left > 0; {
				for next := log.StartOffset(); next < log.HighWatermark() && left > 0; {
					_, end, err := x.collect(log.Partition(), log, next, log.HighWatermark())
					if err != nil {
						b.Fatal(err)
					}
					left -= int(end - next)
					next = end
				}
			}
		})
	}
}

// kafka-go has two encoders. Conn writes the last record's time as a batch's largest timestamp, and Writer the largest.
package kafkago_test

import (
	"bytes"
	"context"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/segmentio/kafka-go"
)

var (
	brokers = strings.Split(os.Getenv("BOOTSTRAP"), ",")
	newest  = time.Now().Truncate(time.Millisecond)
	ctx     = context.Background()
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// The newest record is in the middle, and is larger than one block of any codec.
func messages() []kafka.Message {
	return []kafka.Message{
		{Key: []byte("key"), Value: []byte("first"), Time: newest.Add(-time.Hour)},
		{Value: bytes.Repeat([]byte("newest"), 20_000), Time: newest},
		{Value: []byte("last"), Time: newest.Add(-time.Minute), Headers: []kafka.Header{{Key: "name", Value: []byte("header")}}},
	}
}

// newTopic creates a topic with one partition, and connects to its leader.
func newTopic(t *testing.T) (string, *kafka.Conn) {
	topic := "kafka-go-" + t.Name()
	admin, err := kafka.Dial("tcp", brokers[0])
	check(t, err)
	defer admin.Close()
	all, err := admin.Brokers()
	check(t, err)
	check(t, admin.CreateTopics(kafka.TopicConfig{Topic: topic, NumPartitions: 1, ReplicationFactor: len(all)}))
	leader, err := kafka.DialLeader(ctx, "tcp", brokers[0], topic, 0)
	check(t, err)
	t.Cleanup(func() { leader.Close() })
	return topic, leader
}

func readBackAndLookUp(t *testing.T, codec kafka.Compression) {
	topic, leader := newTopic(t)
	_, err := leader.WriteCompressedMessages(codec.Codec(), messages()...)
	check(t, err)
	if offset, err := leader.ReadOffset(newest); offset != 1 {
		t.Fatalf("the lookup of the time of offset 1 returns %d, %v", offset, err)
	}
	writer := kafka.Writer{
		Addr:         kafka.TCP(brokers...),
		Topic:        topic,
		Compression:  codec,
		BatchSize:    len(messages()),
		RequiredAcks: kafka.RequireAll,
		Transport:    &kafka.Transport{}, // the shared one has cached the metadata from before the topic existed
	}
	defer writer.Close()
	check(t, writer.WriteMessages(ctx, messages()...))
	reader := kafka.NewReader(kafka.ReaderConfig{Brokers: brokers, Topic: topic, MaxWait: time.Second})
	defer reader.Close()
	for offset, sent := range append(messages(), messages()...) {
		record, err := reader.ReadMessage(ctx)
		check(t, err)
		if !bytes.Equal(record.Value, sent.Value) || !record.Time.Equal(sent.Time) || len(record.Headers) != len(sent.Headers) {
			t.Fatalf("the record at offset %d has changed", offset)
		}
	}
}

func TestUncompressed(t *testing.T) { readBackAndLookUp(t, 0) }
func TestGzip(t *testing.T)         { readBackAndLookUp(t, kafka.Gzip) }
func TestSnappy(t *testing.T)       { readBackAndLookUp(t, kafka.Snappy) }
func TestLz4(t *testing.T)          { readBackAndLookUp(t, kafka.Lz4) }
func TestZstd(t *testing.T)         { readBackAndLookUp(t, kafka.Zstd) }

func TestGroupResumesAtItsCommit(t *testing.T) {
	topic, leader := newTopic(t)
	_, err := leader.WriteMessages(messages()...)
	check(t, err)
	for expected := range int64(2) {
		reader := kafka.NewReader(kafka.ReaderConfig{Brokers: brokers, Topic: topic, GroupID: topic, MaxWait: time.Second})
		record, err := reader.ReadMessage(ctx)
		check(t, err)
		check(t, reader.Close())
		if record.Offset != expected {
			t.Fatalf("read offset %d instead of %d", record.Offset, expected)
		}
	}
}

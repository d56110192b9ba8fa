// Produces one record of each given age with Sarama's default settings: produce BROKERS TOPIC 240h 0s ...
package main

import (
	"log"
	"os"
	"strings"
	"time"

	"github.com/IBM/sarama"
)

func main() {
	producer, err := sarama.NewSyncProducer(strings.Split(os.Args[1], ","), nil)
	if err != nil {
		log.Fatal(err)
	}
	defer producer.Close()
	for _, text := range os.Args[3:] {
		age, err := time.ParseDuration(text)
		if err != nil {
			log.Fatal(err)
		}
		message := sarama.ProducerMessage{Topic: os.Args[2], Value: sarama.StringEncoder(text), Timestamp: time.Now().Add(-age)}
		if _, _, err := producer.SendMessage(&message); err != nil {
			log.Fatal(err)
		}
	}
}

fn main() {
use loggos_client::{Compression, ProducerConfig};

let mut config = ProducerConfig::new("a:9092,b:9092").with_auto_create_topics(false);
config.compression = Compression::Zstd;
config.cluster.client_id = "billing".to_owned();
}

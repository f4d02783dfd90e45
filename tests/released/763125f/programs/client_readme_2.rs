use loggos_client::{AnyError, Producer, ProducerConfig, Security};

fn producer() -> Result<Producer, AnyError> {
    let security = Security::from_file("shop.properties")?;
    Ok(Producer::with_security(ProducerConfig::new("a:9092"), security))
}

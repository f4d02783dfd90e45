use loggos_client::admin::BrokerAdmin;
use loggos_client::{Admin, ClientError};

async fn print_offsets(admin: &Admin) -> Result<(), ClientError> {
    for (broker, listed) in admin.each_broker(BrokerAdmin::list_groups).await? {
        let ids: Vec<_> = listed?.into_iter().map(|(group, _)| group.id).collect();
        for (group, offsets) in admin.broker(broker).fetch_offsets(&ids).await? {
            println!("{group}: {offsets:?}");
        }
    }
    Ok(())
}

//! The sockets of a node in the fabric: one for control messages and several for block streams, with one certificate.

use std::sync::Arc;

use weft_service::address::check_advertised;
use weft_service::config::IdentityFiles;
use weft_transport::{BlockSource, Credentials, Fabric, Identity, Lanes, Profile, Tuning};
use weft_types::{Incarnation, NodeSpec, Role, Tier};

use super::{Basis, BindError};
use crate::config::Config;
use crate::network::Network;
use crate::owner::{HostPlace, Owner};
use crate::serve::ServedBlocks;
use crate::tiers::Tiers;

/// Both kinds of sockets, and their certificate.
#[derive(Debug)]
pub(super) struct Fabrics {
    pub(super) control: Fabric,
    pub(super) bulk: Network,
    pub(super) credentials: Credentials,
}

/// The certificate of the node and its files; `None` without `identity`.
pub(super) fn credentials(config: &Config) -> Result<Option<(&IdentityFiles, Credentials)>, BindError> {
    let Some(files) = &config.identity else {
        return if config.metadata.is_empty() { Ok(None) } else { Err(BindError::NoIdentity) };
    };
    if !config.metadata.is_empty() {
        check_advertised("fabric", config.fabric, &config.metadata)?;
        check_advertised("bulk", config.bulk, &config.metadata)?;
    }
    let pem = files.read()?;
    let identity = Identity::from_pem(&pem.cert, &pem.key, &pem.ca)?;
    if identity.me.role != Role::Node || identity.me.name != *config.name.name() {
        return Err(BindError::WrongIdentity {
            role: identity.me.role,
            name: identity.me.name.to_string(),
            node: config.name.clone(),
        });
    }
    Ok(Some((files, Credentials::from(&identity))))
}

/// Binds the sockets, and serves blocks; `None` without `identity`.
pub(super) fn bind(basis: &Basis<'_>, tiers: &Tiers) -> Result<Option<Fabrics>, BindError> {
    let config = basis.config;
    let Some((files, credentials)) = credentials(config)? else { return Ok(None) };
    let transport = weft_transport::Metrics::register(&basis.telemetry.registry);
    let control = Fabric::bind(config.fabric, Profile::Control, &credentials, transport.clone())?;
    let tuning = if config.bulk_tcp { Profile::Bulk.into() } else { Tuning::from(Profile::Bulk).without_tcp() };
    let tuning = if config.bulk_kernel_tls { tuning } else { tuning.without_kernel_tls() };
    let lanes = Arc::new(Lanes::bind(config.bulk, config.bulk_threads, tuning, &credentials, &transport)?);
    let renewed = credentials.clone();
    let places = HostPlace::all(config);
    let metadata = config.metadata.clone();
    let renewing = files.clone().follow(move |pem| {
        let taken = renewed.renew(&pem.cert, &pem.key, &pem.ca, &transport);
        taken.inspect(|()| Owner::new(Some(pem), metadata.texts()).update(places.clone()))
    });
    basis.tasks.spawn(renewing);
    let source: Arc<dyn BlockSource> =
        Arc::new(ServedBlocks::new(Arc::clone(&tiers.arenas), tiers.disk.clone(), basis.metrics.clone()));
    let bulk = Network::open(config, lanes, &source, &basis.telemetry.registry)?;
    basis.tasks.spawn(bulk.clone().register(Arc::clone(&tiers.arenas)));
    Ok(Some(Fabrics { control, bulk, credentials }))
}

/// This node, as the roster lists it.
pub(super) fn node_spec(config: &Config, incarnation: Incarnation, fabric: &Fabrics) -> NodeSpec {
    let tiers = std::iter::once((Tier::Host, config.host_memory));
    let disk = config.disk.as_ref().map(|disk| (Tier::Disk, disk.size));
    NodeSpec {
        id: config.name.clone(),
        incarnation,
        fabric: fabric.control.local_addr(),
        bulk: fabric.bulk.rails.main().local_addr(),
        capacity: tiers.chain(disk).collect(),
        labels: config.labels.clone(),
    }
}

//! Handlers for the calls that issue certificates: `Kubeconfig` and `SignCertificate`.

use std::time::{Instant, SystemTime};

use machined_proto::v1;
use tonic::{Code, Response, Status};

use super::{Machine, RpcResult};
use crate::api::audit::Record;
use crate::api::peer::Peer;
use crate::api::{certificate, document, kubeconfig};

impl Machine {
    pub(super) async fn make_kubeconfig(
        &self,
        peer: Peer,
        lifetime: u32,
    ) -> RpcResult<v1::KubeconfigResponse> {
        let current = self.parts.ledger.current();
        let current = current.ok_or_else(|| Status::failed_precondition("this machine has no config"))?;
        let make = move || kubeconfig::make(&current.bundle, lifetime, SystemTime::now());
        let result = document::blocking(make).await?;
        let seconds = kubeconfig::lifetime(lifetime).as_secs();
        let record = Record::new(&peer, "Kubeconfig").object(format!("lifetime {seconds} s"));
        let text = self.written_down(record, result, |_| None).await?;
        let kubeconfig = text.expose().as_bytes().to_vec();
        Ok(Response::new(v1::KubeconfigResponse { kubeconfig }))
    }

    pub(super) async fn sign(
        &self,
        peer: Peer,
        request: v1::SignCertificateRequest,
    ) -> RpcResult<v1::SignCertificateResponse> {
        let current = self.parts.ledger.current();
        let current = current.ok_or_else(|| Status::failed_precondition("this machine has no config"))?;
        let record = Record::new(&peer, "SignCertificate").object(request.purpose().as_str_name());
        let bootstrapping = self.parts.ledger.bootstrapping();
        let name = peer.by();
        if !self.signed.take(&name, Instant::now()) {
            let status = Status::resource_exhausted(
                "the calling machine has requested too many certificates recently: retry in ten minutes",
            );
            self.parts.audit.refuse(record.refused(&status)).await;
            return Err(status);
        }
        let last = self.parts.board.intermediates();
        let claimed = certificate::claimed(
            &current.bundle.config,
            &self.parts.ledger.control_planes(),
            last.as_deref().map(|last| &last.observed),
            &name,
        );
        let sign = move || {
            let now = SystemTime::now();
            certificate::sign(
                &current.bundle,
                &peer,
                &request,
                now,
                bootstrapping,
                &claimed,
            )
        };
        let result = document::blocking(sign).await?;
        // Do not count or audit a request that came too early. A joining machine retries every few
        // seconds until the cluster is ready.
        if let Err(early) = &result
            && early.code() == Code::Unavailable
        {
            self.signed.give_back(&name);
            return Err(early.clone());
        }
        let certificate_pem = self.written_down(record, result, |_| None).await?;
        Ok(Response::new(v1::SignCertificateResponse {
            certificate_pem,
        }))
    }
}

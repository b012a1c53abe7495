//! All messages of the metadata service and of nodes, by method number: each is refused, or decoded so that encoding it
//! again is stable.

use weft_metadata_proto::v1::method::*;
use weft_node::{
    AskBucket, AskClock, AskCompression, AskContracts, AskHeir, AskIdentities, AskPromised, AskRevisions,
    AskShortfalls, CheckRails, Clear, Drain, Inspect, Inventory, Offer,
};
use weft_rdma::{Accepted, ConnectRequest, LendRequest, Loan};
use weft_transport::{AskRelease, RailAddresses};
use weft_types::rpc::{Message, Method};
use weft_types::{
    AskFetchSpeed, AskPrompt, AskStored, FindConversation, FollowConversations, Keep, Prefetch, Remember,
};

fn both<M: Method>(bytes: &[u8]) {
    same::<M::Request>(bytes);
    same::<M::Response>(bytes);
}

fn same<T: Message>(bytes: &[u8]) {
    if let Ok(message) = T::decode(bytes) {
        let encoded = message.encode();
        let again = T::decode(&encoded).expect("what was encoded is decoded");
        assert_eq!(again.encode(), encoded);
    }
}

pub(super) fn check(input: (u8, &[u8])) {
    let (number, bytes) = input;
    match u16::from(number) {
        Join::ID => both::<Join>(bytes),
        KeepAlive::ID => both::<KeepAlive>(bytes),
        Leave::ID => both::<Leave>(bytes),
        PutEndpoint::ID => both::<PutEndpoint>(bytes),
        RemoveEndpoint::ID => both::<RemoveEndpoint>(bytes),
        ForgetEndpoint::ID => both::<ForgetEndpoint>(bytes),
        Report::ID => both::<Report>(bytes),
        Lookup::ID => both::<Lookup>(bytes),
        LastCopies::ID => both::<LastCopies>(bytes),
        Allowance::ID => both::<Allowance>(bytes),
        Locate::ID => both::<Locate>(bytes),
        Roster::ID => both::<Roster>(bytes),
        Watch::ID => both::<Watch>(bytes),
        Status::ID => both::<Status>(bytes),
        Digests::ID => both::<Digests>(bytes),
        ChangeMembers::ID => both::<ChangeMembers>(bytes),
        TransferLeader::ID => both::<TransferLeader>(bytes),
        Operate::ID => both::<Operate>(bytes),
        Replace::ID => both::<Replace>(bytes),
        Tenants::ID => both::<Tenants>(bytes),
        Leases::ID => both::<Leases>(bytes),
        Audit::ID => both::<Audit>(bytes),
        Revoked::ID => both::<Revoked>(bytes),
        Backup::ID => both::<Backup>(bytes),
        weft_node::Lodge::ID => both::<weft_node::Lodge>(bytes),
        weft_node::AskLayout::ID => both::<weft_node::AskLayout>(bytes),
        weft_node::Prepare::ID => both::<weft_node::Prepare>(bytes),
        weft_node::Holds::ID => both::<weft_node::Holds>(bytes),
        weft_node::ShareNotices::ID => {
            both::<weft_node::ShareNotices>(bytes);
            // Their form in files and buckets has a checksum, which a fuzzer does not guess.
            let checksum = weft_types::Checksum::of(bytes).get().to_le_bytes();
            drop(weft_node::NoticeSet::from_stored(&[b"WEFTNOT1", &checksum, bytes].concat()));
            drop(weft_node::NoticeSet::from_stored(bytes));
        }
        weft_node::AskWriter::ID => both::<weft_node::AskWriter>(bytes),
        weft_node::AskFaults::ID => both::<weft_node::AskFaults>(bytes),
        weft_node::ClearForGood::ID => both::<weft_node::ClearForGood>(bytes),
        weft_node::ListClears::ID => both::<weft_node::ListClears>(bytes),
        weft_node::GetClears::ID => both::<weft_node::GetClears>(bytes),
        weft_types::AskFaultyEngines::ID => both::<weft_types::AskFaultyEngines>(bytes),
        weft_node::TestFetch::ID => both::<weft_node::TestFetch>(bytes),
        AskHeir::ID => both::<AskHeir>(bytes),
        AskIdentities::ID => both::<AskIdentities>(bytes),
        AskRevisions::ID => both::<AskRevisions>(bytes),
        AskPrompt::ID => both::<AskPrompt>(bytes),
        Remember::ID => both::<Remember>(bytes),
        FollowConversations::ID => both::<FollowConversations>(bytes),
        FindConversation::ID => both::<FindConversation>(bytes),
        weft_conversations::AskCues::ID => both::<weft_conversations::AskCues>(bytes),
        weft_report::AskPrefills::ID => both::<weft_report::AskPrefills>(bytes),
        weft_report::AskExcerpt::ID => both::<weft_report::AskExcerpt>(bytes),
        weft_report::AskHandedOver::ID => both::<weft_report::AskHandedOver>(bytes),
        weft_report::AskConditions::ID => both::<weft_report::AskConditions>(bytes),
        AskStored::ID => both::<AskStored>(bytes),
        AskFetchSpeed::ID => both::<AskFetchSpeed>(bytes),
        CheckRails::ID => both::<CheckRails>(bytes),
        Clear::ID => both::<Clear>(bytes),
        Drain::ID => both::<Drain>(bytes),
        Offer::ID => both::<Offer>(bytes),
        Inspect::ID => both::<Inspect>(bytes),
        Inventory::ID => both::<Inventory>(bytes),
        AskClock::ID => both::<AskClock>(bytes),
        AskCompression::ID => both::<AskCompression>(bytes),
        AskPromised::ID => both::<AskPromised>(bytes),
        AskContracts::ID => both::<AskContracts>(bytes),
        AskShortfalls::ID => both::<AskShortfalls>(bytes),
        AskBucket::ID => both::<AskBucket>(bytes),
        Keep::ID => both::<Keep>(bytes),
        Prefetch::ID => both::<Prefetch>(bytes),
        AskRelease::ID => both::<AskRelease>(bytes),
        // The transport's own methods.
        91 => same::<RailAddresses>(bytes),
        92 => {
            same::<ConnectRequest>(bytes);
            same::<Accepted>(bytes);
        }
        93 => {
            same::<LendRequest>(bytes);
            same::<Loan>(bytes);
        }
        _ => {}
    }
}

//! The requests that the broker serves, for the fuzzers and for the generator of hostile requests.

/// A slice with the result of `$row::<Body>(key)` for each API. `Body` is the type that its handler decodes.
macro_rules! served_requests {
    ($row:ident) => {
        served_requests![
            $row;
            AddOffsetsToTxn: AddOffsetsToTxnRequest,
            AddPartitionsToTxn: AddPartitionsToTxnRequest,
            AlterClientQuotas: AlterClientQuotasRequest,
            AlterConfigs: AlterConfigsRequest,
            AlterPartitionReassignments: AlterPartitionReassignmentsRequest,
            AlterShareGroupOffsets: AlterShareGroupOffsetsRequest,
            AlterUserScramCredentials: AlterUserScramCredentialsRequest,
            ApiVersions: admin::AnyApiVersions,
            ConsumerGroupDescribe: ConsumerGroupDescribeRequest,
            ConsumerGroupHeartbeat: ConsumerGroupHeartbeatRequest,
            CreateAcls: CreateAclsRequest,
            CreatePartitions: CreatePartitionsRequest,
            CreateTopics: CreateTopicsRequest,
            DeleteAcls: DeleteAclsRequest,
            DeleteGroups: DeleteGroupsRequest,
            DeleteRecords: DeleteRecordsRequest,
            DeleteShareGroupOffsets: DeleteShareGroupOffsetsRequest,
            DeleteTopics: DeleteTopicsRequest,
            DescribeAcls: DescribeAclsRequest,
            DescribeClientQuotas: DescribeClientQuotasRequest,
            DescribeCluster: DescribeClusterRequest,
            DescribeConfigs: DescribeConfigsRequest,
            DescribeGroups: DescribeGroupsRequest,
            DescribeLogDirs: DescribeLogDirsRequest,
            DescribeProducers: DescribeProducersRequest,
            DescribeQuorum: DescribeQuorumRequest,
            DescribeShareGroupOffsets: DescribeShareGroupOffsetsRequest,
            DescribeTopicPartitions: DescribeTopicPartitionsRequest,
            DescribeTransactions: DescribeTransactionsRequest,
            DescribeUserScramCredentials: DescribeUserScramCredentialsRequest,
            ElectLeaders: ElectLeadersRequest,
            EndTxn: EndTxnRequest,
            Fetch: FetchRequest,
            FindCoordinator: FindCoordinatorRequest,
            GetTelemetrySubscriptions: GetTelemetrySubscriptionsRequest,
            Heartbeat: HeartbeatRequest,
            IncrementalAlterConfigs: IncrementalAlterConfigsRequest,
            InitProducerId: InitProducerIdRequest,
            JoinGroup: JoinGroupRequest,
            LeaveGroup: LeaveGroupRequest,
            ListConfigResources: ListConfigResourcesRequest,
            ListGroups: ListGroupsRequest,
            ListOffsets: ListOffsetsRequest,
            ListPartitionReassignments: ListPartitionReassignmentsRequest,
            ListTransactions: ListTransactionsRequest,
            Metadata: MetadataRequest,
            OffsetCommit: by_topic_id::AnyOffsetCommit,
            OffsetDelete: OffsetDeleteRequest,
            OffsetFetch: by_topic_id::AnyOffsetFetch,
            OffsetForLeaderEpoch: OffsetForLeaderEpochRequest,
            Produce: ProduceRequest,
            PushTelemetry: PushTelemetryRequest,
            SaslAuthenticate: SaslAuthenticateRequest,
            SaslHandshake: SaslHandshakeRequest,
            ShareAcknowledge: share::AnyShareAcknowledge,
            ShareFetch: share::AnyShareFetch,
            ShareGroupDescribe: ShareGroupDescribeRequest,
            ShareGroupHeartbeat: ShareGroupHeartbeatRequest,
            StreamsGroupDescribe: streams::StreamsGroupDescribeRequest,
            StreamsGroupHeartbeat: streams::StreamsGroupHeartbeatRequest,
            SyncGroup: SyncGroupRequest,
            TxnOffsetCommit: by_topic_id::AnyTxnOffsetCommit,
            UnregisterBroker: UnregisterBrokerRequest,
            UpdateFeatures: UpdateFeaturesRequest,
            WriteTxnMarkers: WriteTxnMarkersRequest,
        ]
    };
    ($row:ident; $($api:ident: $($body:ident)::+,)*) => {
        &[$($row::<vltava_protocol::messages::$($body)::+>(
            vltava_protocol::api::ApiKey::$api as i16,
        ),)*]
    };
}

pub(crate) use served_requests;
